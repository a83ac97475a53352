--TEST--
Sizes and durations in php.ini have units; an unclear one names its cause and changes no other entry
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

function start(string $line, string ...$options): void
{
    $file = tempnam(sys_get_temp_dir(), "ini");
    $head = "extension_dir=" . ini_get("extension_dir") . "\nextension=ephpm_kv\ndisplay_errors=1\nhtml_errors=0\n";
    file_put_contents($file, "{$head}ephpm_kv.socket=off\nephpm_kv.memory=8MB\nephpm_kv.$line\n");
    $code = 'echo ini_get($argv[1]), " ", 2 ** ceil(log(ephpm_kv_info()["memory_total"], 2) - 20);';
    $command = [PHP_BINARY, "-n", "-c", $file, ...$options, "-r", $code, "ephpm_kv." . strtok($line, " =")];
    $process = proc_open($command, [1 => ["pipe", "w"]], $pipes);
    $output = str_replace(["Warning: PHP Startup: ", " in Unknown on line 0"], "", stream_get_contents($pipes[1]));
    echo trim($output), "\n";
    proc_close($process);
    unlink($file);
}

array_map(start(...), ["memory=32MB", "memory=16Mi", "memory=0.125 G", "sweep_interval=1h", "insecure=On"]);
array_map(start(...), ["session_lock_ttl = Off ; no locks", 'session_lock_ttl=${NOT_SET}', "timeout_ms=On"]);
array_map(start(...), ["timeout_ms=off", "timeout_ms=50|100", "timeout_ms=1.000", "memory=1,5G"]);
array_map(start(...), ["sweep_interval=5M", "sweep_interval=1.5s", "namespace=shop|blog", "replicas=yes"]);
start("timeout_ms=50|100", "-d", "ephpm_kv.timeout_ms=70");
?>
--EXPECT--
32MB 32
16Mi 16
0.125 G 128
1h 8
1 8
Off 8
ephpm_kv.session_lock_ttl: "" is not allowed (0 to 86400): PHP gives an empty value for an unset variable; the default is used: "30"
30 8
ephpm_kv.timeout_ms: "On" is not allowed (1 to 60000): it does not say how much; the default is used: "50"
50 8
ephpm_kv.timeout_ms: "off" is not allowed (1 to 60000); the default is used: "50"
50 8
ephpm_kv.timeout_ms: "50|100" is not allowed (1 to 60000): it is no number with a unit; the default is used: "50"
50 8
ephpm_kv.timeout_ms: "1.000" is not allowed (1 to 60000): a dot can mark a fraction or thousands, so add a unit; the default is used: "50"
50 8
ephpm_kv.memory: "1,5G" is not allowed (4M to 64G): a comma can mark a fraction or thousands, so write 1.5 or 1500; the default is used: "64M"
64M 64
ephpm_kv.sweep_interval: "5M" is not allowed (1 to 3600): M can mean minutes or months, so write min or a number of days; the default is used: "10"
10 8
ephpm_kv.sweep_interval: "1.5s" is not allowed (1 to 3600): it is no whole number of seconds; the default is used: "10"
10 8
ephpm_kv.namespace: without quotes, PHP reads shop|blog as 0
0 8
ephpm_kv.replicas: without quotes, PHP reads yes as 1
1 8
70 8
