--TEST--
Signals are PHP's: the node's thread blocks them all, and handlers run while it works
--EXTENSIONS--
ephpm_kv
pcntl
--SKIPIF--
<?php if (getenv("USE_ZEND_ALLOC") === "0") die("skip valgrind keeps a signal for itself"); ?>
--FILE--
<?php
require __DIR__ . "/cluster.inc";

echo run(host(free_port(), ["runtime" => "thread"]), <<<'CODE'
    pcntl_async_signals(true);
    $handled = 0;
    pcntl_signal(SIGUSR1, function () use (&$handled) {
        $handled++;
        ephpm_kv_incr("handled");
    });
    var_dump(ready());
    foreach (glob("/proc/self/task/*/status") as $file) {
        if (preg_match('/^Name:\s+ephpm_kv$/m', file_get_contents($file))) {
            preg_match('/^SigBlk:\s+(\w+)$/m', file_get_contents($file), $mask);
            echo $mask[1], "\n";
        }
    }
    // The kernel merges signals while this process waits for a processor, so no fixed number of them is enough.
    $sender = proc_open(["sh", "-c", 'while kill -USR1 ' . getmypid() . '; do sleep 0.002; done'], [], $pipes);
    $signals = getenv("EPHPM_KV_TEST_FULL") ? 200 : 20;
    for ($n = 0, $deadline = time() + 50; ($n <= 100 || $handled < $signals) && time() < $deadline;) {
        if (ephpm_kv_incr("k") !== ++$n) {
            echo "call $n went wrong\n";
        }
    }
    proc_terminate($sender);
    proc_close($sender);
    var_dump($n > 100, $handled >= $signals, (int) ephpm_kv_get("handled") === $handled, ephpm_kv_degraded());
    CODE);
?>
--EXPECT--
bool(true)
fffffffe7ffbfeff
bool(true)
bool(true)
bool(true)
bool(false)
