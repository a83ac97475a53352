--TEST--
ephpm_kv_exists()
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
var_dump(ephpm_kv_exists("k"));
ephpm_kv_incr("k", 0);
var_dump(ephpm_kv_exists("k"));
ephpm_kv_set("k", "");
var_dump(ephpm_kv_exists("k"));
ephpm_kv_del("k");
var_dump(ephpm_kv_exists("k"));
ephpm_kv_set("long", "v", 600);
ephpm_kv_set("short", "v", 0.03);
var_dump(ephpm_kv_exists("long"), wait_until(fn() => !ephpm_kv_exists("short")));
?>
--EXPECT--
bool(false)
bool(true)
bool(true)
bool(false)
bool(true)
bool(true)
