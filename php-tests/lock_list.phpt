--TEST--
ephpm_kv_locks(): lists keys by their kind, and masks session ids
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

ephpm_kv_lock("request", 600);
ephpm_kv_lock("7", 600, holder: "12345");
ephpm_kv_lock("7", 600, 0, 2, "anne");
ephpm_kv_lock("session:" . str_repeat("a", 26), 600);
ephpm_kv_set("long", str_repeat("x", 900), 600, "lock");
ephpm_kv_set("place:{request}:next", "a waiter", 600, "lock");
ephpm_kv_set("text", "holder:anne", 600, "cache");
ephpm_kv_incr("count");
ephpm_kv_unlock("released", ephpm_kv_lock("released", 600));
$keys = ephpm_kv_locks();
sort($keys);
echo json_encode($keys);
?>
--EXPECT--
["7","long","place:{7}:1","request","session:***"]
