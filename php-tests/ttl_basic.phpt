--TEST--
ephpm_kv_ttl() and ephpm_kv_pttl(): what is left
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
var_dump(ephpm_kv_ttl("k"), ephpm_kv_pttl("k"));
ephpm_kv_incr("k");
var_dump(ephpm_kv_ttl("k"), ephpm_kv_pttl("k"));
foreach ([100, 0.5] as $set) {
    ephpm_kv_expire("k", $set);
    $left = max(0, ephpm_kv_pttl("k")) / 1000;
    var_dump(ttl("k", $set), $left >= $set - elapsed() && $left <= $set + 0.01);
}
ephpm_kv_incr("k");
ephpm_kv_expire("k", 315576000);
var_dump(ephpm_kv_ttl("k") > 315575000);
?>
--EXPECT--
int(-2)
int(-2)
int(-1)
int(-1)
int(100)
bool(true)
int(1)
bool(true)
bool(true)
