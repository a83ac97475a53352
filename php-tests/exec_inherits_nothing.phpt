--TEST--
What a script starts inherits no descriptor of the segment, the node or the log
--EXTENSIONS--
ephpm_kv
pcntl
--FILE--
<?php
require __DIR__ . "/cluster.inc";

// The test's own runner may hand some on.
exec("ls -l /proc/self/fd", $ours);
$ours = preg_replace("/^.* -> /", "", preg_grep('/memfd|socket|eventfd|eventpoll/', $ours));
$log = tempnam(sys_get_temp_dir(), "ephpm_kv");
echo run(host(free_port(), ["log" => $log]), "const OURS = " . var_export($ours, true) . ';' . <<<'CODE'
    function inherited(): string
    {
        exec("ls -l /proc/self/fd", $all);
        preg_grep("/ 1 -> /", $all) or die("ls lists no descriptors\n");
        $all = preg_replace("/^.* -> /", "", $all);
        $ours = fn($target) => $target === ini_get("ephpm_kv.log") || preg_match('/memfd|socket|eventfd|eventpoll/', $target);
        return implode(" ", array_diff(array_filter($all, $ours), OURS));
    }
    var_dump(inherited(), ready(), ephpm_kv_incr("k"), inherited());
    if (pcntl_fork() === 0) {
        ephpm_kv_incr("k");
        var_dump(inherited());
        exit(0);
    }
    pcntl_wait($status);
    var_dump($status, ephpm_kv_get("k"));
    CODE);
unlink($log);
?>
--EXPECT--
string(0) ""
bool(true)
int(1)
string(0) ""
string(0) ""
int(0)
string(1) "2"
