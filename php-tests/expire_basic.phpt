--TEST--
ephpm_kv_expire(): sets and removes the expiry, never the value
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
var_dump(ephpm_kv_expire("k", 60));
ephpm_kv_incr("k", 5);
var_dump(ephpm_kv_expire("k", 60), ttl("k", 60));
var_dump(ephpm_kv_expire("k", "30"), ttl("k", 30));
var_dump(ephpm_kv_expire("k", 0), ephpm_kv_ttl("k"), ephpm_kv_get("k"));
var_dump(ephpm_kv_expire("k", 0.02), wait_until(fn() => !ephpm_kv_exists("k")), ephpm_kv_incr("k"), ephpm_kv_ttl("k"));
?>
--EXPECT--
bool(false)
bool(true)
int(60)
bool(true)
int(30)
bool(true)
int(-1)
string(1) "5"
bool(true)
bool(true)
int(1)
int(-1)
