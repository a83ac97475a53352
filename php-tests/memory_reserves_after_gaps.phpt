--TEST--
Locks keep their reserve when counters have filled the gaps that evicted keys left
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
error_log=/dev/null
--FILE--
<?php
for ($i = 0; $i < 30000; $i++) {
    ephpm_kv_set("c$i", str_repeat('x', 300));
    ephpm_ratelimit("l$i", 5, 600);
    ephpm_kv_set("i$i", '5');
    ephpm_kv_set("session:{s$i}", str_repeat('x', 100));
}
for ($counters = 0; @ephpm_kv_incr("views:$counters"); $counters++);
for ($locks = 0; @ephpm_kv_lock("k$locks", 600); $locks++);
$info = ephpm_kv_info();
$percent = fn ($kind) => 100 * $info['memory'][$kind]['bytes'] / $info['memory_total'];
var_dump($percent('counters') > 75, $percent('locks') > 0.95);
?>
--EXPECT--
bool(true)
bool(true)
