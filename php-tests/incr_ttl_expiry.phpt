--TEST--
ephpm_kv_incr_ttl(): after the expiry a new window starts at the delta
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
var_dump(ephpm_kv_incr_ttl("k", 5, 600), ephpm_kv_incr_ttl("k", 5, 600));
ephpm_kv_expire("k", 0.02);
var_dump(wait_until(fn() => !ephpm_kv_exists("k")));
var_dump(ephpm_kv_get("k"), ephpm_kv_pttl("k"), ephpm_kv_del("k"), ephpm_kv_expire("k", 60));
var_dump(ephpm_kv_incr_ttl("k", 5, 60));
var_dump(ephpm_kv_incr_ttl("tiny", 3, 1e-9), wait_until(fn() => !ephpm_kv_exists("tiny")));
?>
--EXPECT--
int(5)
int(10)
bool(true)
NULL
int(-2)
int(0)
bool(false)
int(5)
int(3)
bool(true)
