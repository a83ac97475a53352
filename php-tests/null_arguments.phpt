--TEST--
Weak mode: null is deprecated, as for PHP's own functions, and then "" or 0
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
$calls = [
    "incr" => fn($key) => ephpm_kv_incr($key),
    "decr" => fn($key) => ephpm_kv_decr($key),
    "incr_by" => fn($key) => ephpm_kv_incr_by($key, 1),
    "incr_ttl" => fn($key) => ephpm_kv_incr_ttl($key, 1, 60),
    "get" => fn($key) => ephpm_kv_get($key),
    "set" => fn($key) => ephpm_kv_set($key, "v"),
    "expire" => fn($key) => ephpm_kv_expire($key, 60),
    "exists" => fn($key) => ephpm_kv_exists($key),
    "ttl" => fn($key) => ephpm_kv_ttl($key),
    "pttl" => fn($key) => ephpm_kv_pttl($key),
    "owner" => fn($key) => ephpm_kv_owner($key),
    "del" => fn($key) => ephpm_kv_del($key),
];
foreach ($calls as $name => $call) {
    try {
        @$call(null);
        echo "$name: null was allowed\n";
    } catch (ValueError $e) {
        echo $name, ": ", str_contains(error_get_last()["message"], 'Passing null to parameter #1 ($key)') ? "deprecated" : "?", "\n";
    }
    error_clear_last();
}
var_dump(ephpm_kv_incr("n", null), ephpm_kv_set("n", "5", 60), ephpm_kv_expire("n", null), ephpm_kv_ttl("n"));
try {
    ephpm_kv_incr_ttl("new", 1, null);
} catch (ValueError $e) {
    echo $e->getMessage(), "\n";
}
?>
--EXPECTF--
incr: deprecated
decr: deprecated
incr_by: deprecated
incr_ttl: deprecated
get: deprecated
set: deprecated
expire: deprecated
exists: deprecated
ttl: deprecated
pttl: deprecated
owner: deprecated
del: deprecated

Deprecated: ephpm_kv_incr(): Passing null to parameter #2 ($by) of type int is deprecated in %s on line %d

Deprecated: ephpm_kv_expire(): Passing null to parameter #2 ($ttl) of type int|float is deprecated in %s on line %d
int(0)
bool(true)
bool(true)
int(-1)

Deprecated: ephpm_kv_incr_ttl(): Passing null to parameter #3 ($ttl) of type int|float is deprecated in %s on line %d
ephpm_kv_incr_ttl(): Argument #3 ($ttl) must be greater than 0
