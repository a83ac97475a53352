--TEST--
A lock ends with its own process, also a killed one, and not with a forked child
--EXTENSIONS--
ephpm_kv
pcntl
--FILE--
<?php
require __DIR__ . "/show.inc";
function in_child(callable $work): void
{
    if (($pid = pcntl_fork()) === 0) {
        $work();
        exit;
    }
    pcntl_waitpid($pid, $status);
}

ephpm_kv_lock("parent", 600);
in_child(fn() => show(ephpm_kv_lock("parent", 600), is_string(ephpm_kv_lock("child", 600)), ephpm_kv_lock("named", 600, holder: "job")));
show(ephpm_kv_exists("parent"), ephpm_kv_exists("child"), ephpm_kv_unlock("named", "job"));

foreach ([[1, null], [3, null], [1, "job"], [3, "job"]] as $n => [$holders, $holder]) {
    in_child(function () use ($n, $holders) {
        while (ephpm_kv_lock("k$n", 600, 0, $holders));
        exec("kill -9 " . getmypid());
    });
    show(ephpm_kv_exists("k$n"), count(array_filter(range(0, $holders), fn() => ephpm_kv_lock("k$n", 600, 0, $holders, $holder))));
}

echo "the holder dies during the wait\n";
if (pcntl_fork() === 0) {
    ephpm_kv_lock("awaited", 7200);
    ephpm_kv_set("ready", "1");
    exec("sleep 0.2; kill -9 " . getmypid());
}
wait_until(fn() => ephpm_kv_exists("ready"));
show(is_string(ephpm_kv_lock("awaited", 600, 3600)));
?>
--EXPECT--
false true "job"
true false true
true 1
true 3
true 1
true 3
the holder dies during the wait
true
