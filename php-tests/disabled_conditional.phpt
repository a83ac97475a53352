--TEST--
ephpm_kv.enabled=0: locks, bounds, drains and strings refuse at once, without a warning
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.enabled=0
--FILE--
<?php
require __DIR__ . "/show.inc";
show(ephpm_kv_lock("k", 60, 600), ephpm_kv_degraded(), ephpm_kv_lock("k", 60, 600, 3), ephpm_kv_unlock("k", "t"), ephpm_kv_extend_lock("k", "t", 1));
show(ephpm_kv_incr_within("k", 1, 0, 5), ephpm_kv_degraded(), ephpm_kv_drain("k", 0));
show(ephpm_kv_mset(["k" => "v"]), ephpm_kv_mget(["k"]), ephpm_kv_getdel("k"), ephpm_kv_getex("k", 1), ephpm_kv_persist("k"));
show(ephpm_kv_strlen("k"), ephpm_kv_type("k"), ephpm_kv_set_if_eq("k", "a", "b"), ephpm_kv_del_if_eq("k", "a"), ephpm_kv_scan(0));
?>
--EXPECT--
false true false false false
false true false
false false null null false
0 "none" false false [0,[]]
