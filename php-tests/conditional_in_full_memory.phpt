--TEST--
Full memory: new locks and bounded counters are undecided, old ones work, and a drain goes on
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php
require __DIR__ . "/show.inc";
$token = ephpm_kv_lock("held", 600);
ephpm_kv_incr_multi(["stock" => 5] + array_fill_keys(array_map(fn($n) => "v:$n", range(1, 500)), 2));
show(array_sum(ephpm_kv_drain("v:", 0)["amounts"]));
for ($n = 0; @ephpm_kv_incr("filler:c$n"); $n++);
for ($n = 0; @ephpm_kv_lock("filler:l$n", 600, holder: "job"); $n++);
$key = str_repeat("k", 60);
show(ephpm_kv_lock($key, 60, 600), ephpm_kv_degraded(), strtok(ephpm_kv_degraded_reason(), ":"));
show(@ephpm_kv_lock($key, 60, 600, 3), ephpm_kv_degraded());
show(ephpm_kv_incr_within($key, 1, 0, 5), ephpm_kv_degraded());
show(ephpm_kv_lock("held", 60), ephpm_kv_degraded(), ephpm_kv_extend_lock("held", $token, 900), ephpm_kv_incr_within("stock", -1, 0, 5));
show(ephpm_kv_mset(["large" => str_repeat("v", 1 << 20)]), ephpm_kv_set_if_eq("stock", "4", str_repeat("v", 1 << 20)));
show(ephpm_kv_mget(["large", "stock"]), ephpm_kv_getex("stock", 60), ephpm_kv_persist("stock"), ephpm_kv_getdel("stock"), ephpm_kv_unlock("held", $token));
show(ephpm_kv_incr("v:1"), ephpm_kv_drain("v:", 1));
ephpm_kv_del_prefix("filler:");
show(ephpm_kv_drain("v:", 2));
?>
--EXPECTF--
1000
Warning: ephpm_kv_lock(): key "%s": memory is full (ephpm_kv.memory)
false true "memory_full"
false true
Warning: ephpm_kv_incr_within(): key "%s": memory is full (ephpm_kv.memory)
false true
false false true 4
Warning: ephpm_kv_mset(): key "large": memory is full (ephpm_kv.memory)
Warning: ephpm_kv_set_if_eq(): key "stock": memory is full (ephpm_kv.memory)
false false
[null,"4"] "4" true "4" true
3 {"batch":2,"amounts":{"v:1":1},"more":false}
{"batch":2,"amounts":[],"more":false}%A
