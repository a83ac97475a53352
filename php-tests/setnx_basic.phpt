--TEST--
ephpm_kv_setnx(): the first one wins, until the key ends
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
var_dump(ephpm_kv_setnx("lock", "a", 60), ephpm_kv_setnx("lock", "b", 90));
var_dump(ephpm_kv_get("lock"), ttl("lock", 60));
ephpm_kv_del("lock");
var_dump(ephpm_kv_setnx("lock", "b"), ephpm_kv_ttl("lock"));
var_dump(ephpm_kv_setnx("n", "41"), ephpm_kv_incr("n"), ephpm_kv_setnx("n", "0"));
ephpm_kv_incr_ttl("short", 1, 600);
var_dump(ephpm_kv_setnx("short", "x"));
ephpm_kv_expire("short", 0.05);
wait_until(fn() => ephpm_kv_setnx("short", "x"));
var_dump(ephpm_kv_get("short"), ephpm_kv_degraded());
?>
--EXPECT--
bool(true)
bool(false)
string(1) "a"
int(60)
bool(true)
int(-1)
bool(true)
int(42)
bool(false)
bool(false)
string(1) "x"
bool(false)
