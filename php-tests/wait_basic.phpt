--TEST--
ephpm_kv_wait(): every change has a higher version, and a new TTL has not
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
$last = -5;
foreach ([["exists"], ["del"], ["set", "a"], ["set", "a"], ["expire", 60], ["append", "b"], ["setnx", "c"], ["del"], ["incr"], ["incr"],
    ["decr"], ["expire", 60], ["cas", "1", ""]] as $call) {
    ("ephpm_kv_$call[0]")("k", ...array_slice($call, 1));
    $seen = ephpm_kv_wait("k", $last, -1);
    echo $call[0], " ", $seen ? json_encode([$seen["value"], $seen["version"] > $last, $seen === ephpm_kv_wait("k", 0, 0)]) : "-", "\n";
    $last = $seen["version"] ?? $last;
}
$begun = hrtime(true);
var_dump(ephpm_kv_wait("k", $last, 50), hrtime(true) - $begun >= 50e6, ephpm_kv_wait("k", PHP_INT_MAX, 1), ephpm_kv_get_fresh("k"));
ephpm_kv_expire("k", 0.05);
var_dump(ephpm_kv_wait("k", $last, PHP_INT_MAX)["value"]);

pcntl_signal(SIGWINCH, fn() => null);
$sender = proc_open(["sh", "-c", "while kill -WINCH " . getmypid() . "; do sleep 0.05; done"], [], $pipes);
var_dump(ephpm_kv_wait("k", ephpm_kv_wait("k", 0, 0)["version"], PHP_INT_MAX));
proc_terminate($sender);
?>
--EXPECT--
exists [null,true,true]
del -
set ["a",true,true]
set ["a",true,true]
expire -
append ["ab",true,true]
setnx -
del [null,true,true]
incr ["1",true,true]
incr ["2",true,true]
decr ["1",true,true]
expire -
cas ["",true,true]
bool(false)
bool(true)
bool(false)
string(0) ""
NULL
bool(false)
