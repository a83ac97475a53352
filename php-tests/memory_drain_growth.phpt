--TEST--
In full memory, the batches of many drains leave locks their room, and marks that grow still fit their batch
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=16M
ephpm_kv.value_max=128K
--FILE--
<?php
require __DIR__ . "/drain.inc";
$prefixes = array_map(fn($n) => str_pad("$n:", 100, "x"), range(1, 60));
$count = fn(string $prefix) => ephpm_kv_incr_multi(ones($prefix, 230));
array_map(fn($prefix) => [$count($prefix), drain_all($prefix), drain_all($prefix)], $prefixes);
ephpm_kv_incr_multi($restarted = ones("a:", 2000));
for ($n = 0; @ephpm_kv_incr("filler:$n"); $n++);

$carried = drain_all("a:");
for ($round = 0, $sum = 0; $round < 7; $round++) {
    ephpm_kv_mset(array_map(fn() => "100", $restarted));
    $sum += drain_all("a:");
}
show($carried > 400, $sum === 700 * $carried);

array_map($count, $prefixes);
show(array_sum(array_map(drain_all(...), $prefixes)), count(array_filter(range(1, 800), fn($n) => @ephpm_kv_lock("lock$n", 60))));
?>
--EXPECTF--
true true
13800 800%A
