--TEST--
The kind of a key: named, by default, and in ephpm_kv_info()
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
function kind_of(callable $write): void
{
    ephpm_kv_flush_all();
    try {
        $write();
        echo implode(" ", array_keys(array_filter(ephpm_kv_info()["memory"], fn($kind) => $kind["entries"] > 0))), "\n";
    } catch (Throwable $e) {
        echo get_class($e), ": ", $e->getMessage(), "\n";
    }
}

kind_of(fn() => ephpm_kv_set("k", "text"));
kind_of(fn() => ephpm_kv_set("k", "7"));
kind_of(fn() => ephpm_kv_set("k", "7") && ephpm_kv_decr("k"));
kind_of(fn() => ephpm_kv_set("k", "7", kind: "cache") && ephpm_kv_decr("k"));
kind_of(fn() => ephpm_kv_incr("k", kind: "cache"));
kind_of(fn() => ephpm_kv_incr_ttl("k", 1, 60, "limit"));
kind_of(fn() => ephpm_kv_setnx("k", "1", 60));
kind_of(fn() => ephpm_kv_setnx("k", str_repeat("x", 257), 60));
kind_of(fn() => ephpm_kv_setnx("k", ephpm_kv_lock_token(), 0, null));
kind_of(fn() => ephpm_kv_cas("k", null, "mine", kind: "lock") && ephpm_kv_cas("k", "mine", "still mine"));
kind_of(fn() => ephpm_kv_setnx("k", "", kind: "lock") && ephpm_kv_append("k", str_repeat("x", 300)));
kind_of(fn() => ephpm_kv_set("k", "v", 0, "Cache"));
kind_of(fn() => ephpm_kv_set("k", "v", -1, "Cache"));
kind_of(fn() => ephpm_kv_cas("k", null, "v", 0, []));
kind_of(fn() => ephpm_kv_setnx("k", "v", 0, "lock", 1));
?>
--EXPECT--
cache
integers
counters
cache
cache
limits
markers
markers
locks
locks
locks
ValueError: ephpm_kv_set(): Argument #4 ($kind) must be "cache", "keep", "limit", "lock", "marker" or null
ValueError: ephpm_kv_set(): Argument #3 ($ttl) must be greater than or equal to 0
TypeError: ephpm_kv_cas(): Argument #5 ($kind) must be of type ?string, array given
ArgumentCountError: ephpm_kv_setnx() expects at most 4 arguments, 5 given
