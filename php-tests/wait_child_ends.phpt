--TEST--
The end of a child process ends no wait, and SIGTERM does
--EXTENSIONS--
ephpm_kv
pcntl
--FILE--
<?php

pcntl_async_signals(true);
foreach (["CHLD" => SIGCHLD, "TERM" => SIGTERM] as $name => $signal) {
    pcntl_signal($signal, fn() => $GLOBALS["handled"][$name] = true);
}
ephpm_kv_lock("k", 7200);
$version = ephpm_kv_wait("k", 0, 0)["version"];
$waits = [fn(int $ms) => ephpm_kv_lock("k", 60, $ms / 1000), fn(int $ms) => ephpm_kv_wait("k", $version, $ms)];
foreach ($waits as $wait) {
    $handled = [];
    [$child, $begun] = [popen("sleep 0.1", "r"), hrtime(true)];
    $seen = [$wait(400), hrtime(true) - $begun >= 400e6];
    pclose($child);
    echo json_encode([...$seen, isset($handled["CHLD"])]), "\n";

    // More children end than PHP queues signals. SIGTERM repeats, in case this process was not waiting yet.
    $script = 'for i in $(seq 80); do kill -CHLD $PPID; sleep 0.001; done; while kill $PPID; do sleep 0.2; done';
    $child = proc_open($script, [], $pipes);
    echo json_encode([$wait(3_600_000), isset($handled["TERM"])]), "\n";
    proc_terminate($child, SIGKILL);
    proc_close($child);
}
pcntl_sigprocmask(SIG_BLOCK, [SIGUSR1], $blocked);
echo json_encode(array_intersect($blocked, [SIGCHLD, SIGTERM]));
?>
--EXPECT--
[false,true,true]
[false,true]
[false,true,true]
[false,true]
[]
