--TEST--
A first drain in a memory that is full of counters hands out what its batch can carry, and the rest when there is room
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php
require __DIR__ . "/drain.inc";
ephpm_kv_incr_multi(ones("few:", 50) + ones("many:", 3000));
for ($n = 0; @ephpm_kv_incr("filler:$n"); $n++);
show(drain_all("few:"), ephpm_kv_degraded(), drain_all("few:"), ephpm_kv_incr("few:1", 7), drain_all("few:"), drain_all("few:"));

$carried = drain_all("many:");
show($carried > 400 && $carried < 3000, strtok(ephpm_kv_degraded_reason(), ":"), drain_all("many:"));
ephpm_kv_incr_multi(ones("many:", 3000));
show(drain_all("many:") === $carried, ephpm_kv_count_prefix("drained:"));

echo "batches leave locks their room, and give none to counters\n";
show(@ephpm_kv_incr("drain:a counter of a script"));
for ($n = 10; $n < 40; $n++) {
    @ephpm_kv_drain("filler:$n", 0);
}
show(count(array_filter(range(1, 200), fn($n) => ephpm_kv_lock("lock$n", 60))), ephpm_kv_set("page", str_repeat("x", 50_000)));

ephpm_kv_del_prefix("filler:");
show(2 * $carried + drain_all("many:"), drain_all("many:"), drain_all("few:"), ephpm_kv_count_prefix("drained:"));
?>
--EXPECTF--
50 false 0 8 7 0
true "memory_full" 0
true 0
batches leave locks their room, and give none to counters
false
200 true
6000 0 0 3050%A
