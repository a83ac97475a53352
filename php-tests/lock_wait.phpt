--TEST--
ephpm_kv_lock(): a wait takes no processor time, and ends with its time, an expiry or a signal
--EXTENSIONS--
ephpm_kv
pcntl
--SKIPIF--
<?php if (getenv("USE_ZEND_ALLOC") === "0") die("skip valgrind takes processor time of its own"); ?>
--FILE--
<?php
require __DIR__ . "/show.inc";
function processor_seconds(): float
{
    $used = getrusage();
    return $used["ru_utime.tv_sec"] + $used["ru_stime.tv_sec"] + ($used["ru_utime.tv_usec"] + $used["ru_stime.tv_usec"]) / 1e6;
}
foreach ([1, 2] as $holders) {
    $expired = ephpm_kv_lock("k", 0.2, 0, $holders);
    show(is_string(ephpm_kv_lock("k", 7200, 3600, $holders)), ephpm_kv_unlock("k", $expired));
    [$begun, $used, $sleeps] = [hrtime(true), processor_seconds(), getrusage()["ru_nvcsw"]];
    show(ephpm_kv_lock("k", 60, 1, $holders), hrtime(true) - $begun >= 1e9, processor_seconds() - $used < 0.1, getrusage()["ru_nvcsw"] - $sleeps < 50);
}
pcntl_signal(SIGALRM, fn() => null);
// The signal repeats: one may come before the wait, or at the moment of a periodic attempt.
$sender = proc_open('while sleep 0.13 && kill -ALRM $PPID; do :; done', [], $pipes);
show(ephpm_kv_lock("k", 60, 3600), ephpm_kv_degraded());
proc_terminate($sender);
proc_close($sender);
?>
--EXPECT--
true false
false true true true
true false
false true true true
false false
