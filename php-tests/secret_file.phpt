--TEST--
A secret in a file: closed to others, and gone from memory once it is read
--EXTENSIONS--
ephpm_kv
--SKIPIF--
<?php
if (!is_readable("/proc/self/mem")) { die("skip no /proc"); }
?>
--FILE--
<?php
$file = __DIR__ . "/secret_file.out";
// Written here so that this process alone holds it whole.
$secret = bin2hex(random_bytes(16));
file_put_contents($file, "$secret\n");
$code = <<<'CODE'
    ephpm_kv_incr("k");
    $needle = strrev(getenv("BACKWARDS"));
    $found = $copies = 0;
    $memory = fopen("/proc/self/mem", "rb");
    stream_set_read_buffer($memory, 0);
    foreach (file("/proc/self/maps") as $line) {
        if (!preg_match('/^([0-9a-f]+)-([0-9a-f]+) rw/', $line, $range) || str_contains($line, "[stack]")) { continue; }
        for ($at = hexdec($range[1]); $at < hexdec($range[2]); $at += 4096) {
            if (fseek($memory, $at) !== 0 || ($page = @fread($memory, 4096)) === false) { continue; }
            // As it stands in the file: with the end of its line, which this script's own copy does not have.
            for ($o = -1; ($o = strpos($page, $needle, $o + 1)) !== false; $copies++) { $found += ($page[$o + 32] ?? "") === "\n"; }
        }
    }
    $copies > 0 or die("the search misses this script's own copy\n");
    echo ephpm_kv_info()["state"], " ", ephpm_kv_info()["reason"], " ", $found, "\n";
    CODE;
foreach ([0644, 0640] as $mode) {
    chmod($file, $mode);
    $command = [PHP_BINARY, "-n", "-d", "extension_dir=" . ini_get("extension_dir"), "-d", "extension=ephpm_kv",
        "-d", "display_errors=1", "-d", "html_errors=0", "-d", "ephpm_kv.bind=192.0.2.1:7", "-d", "ephpm_kv.log=/dev/null",
        "-d", "ephpm_kv.secret_file=$file", "-r", $code];
    $process = proc_open($command, [1 => ["pipe", "w"]], $pipes, null, ["BACKWARDS" => strrev($secret)]);
    echo trim(stream_get_contents($pipes[1])), "\n";
    proc_close($process);
}
?>
--CLEAN--
<?php
@unlink(__DIR__ . "/secret_file.out");
?>
--EXPECTF--
Warning: PHP Startup: no cluster is started, this host counts alone: ephpm_kv.secret_file %ssecret_file.out: every user of this host may use it; chmod o-rwx in Unknown on line 0
alone ephpm_kv.secret_file %ssecret_file.out: every user of this host may use it; chmod o-rwx 0
%s 0
