--TEST--
Locks: wrong arguments throw and change nothing
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.value_max=2K
--FILE--
<?php
require __DIR__ . "/show.inc";
attempt(
    fn() => ephpm_kv_lock("", 1),
    fn() => ephpm_kv_lock("k"),
    fn() => ephpm_kv_lock("k", -1),
    fn() => ephpm_kv_lock("k", "soon"),
    fn() => ephpm_kv_lock("k", 1, -1),
    fn() => ephpm_kv_lock("k", 1, INF),
    fn() => ephpm_kv_lock("k", 1, 0, 0),
    fn() => ephpm_kv_lock("k", 1, 0, 1001),
    fn() => ephpm_kv_lock("k", 1, 0, 4294967297),
    fn() => ephpm_kv_lock("k", 1, holder: ""),
    fn() => ephpm_kv_lock("k", 1, holder: "a place:1"),
    fn() => ephpm_kv_lock("k", 1, holder: str_repeat("h", 201)),
    fn() => ephpm_kv_lock(str_repeat("k", 1001), 1, 0, 2),
    fn() => ephpm_kv_unlock("", "t"),
    fn() => ephpm_kv_unlock("k", []),
    fn() => ephpm_kv_unlock("k", str_repeat("v", 2049)),
    fn() => ephpm_kv_unlock(str_repeat("k", 1024), "t place:999"),
    fn() => ephpm_kv_extend_lock("k", "t", NAN),
    fn() => ephpm_kv_extend_lock("k", "t"),
);
show(ephpm_kv_keys());
?>
--EXPECT--
ValueError: ephpm_kv_lock(): Argument #1 ($key) must not be empty
ArgumentCountError: ephpm_kv_lock() expects at least 2 arguments, 1 given
ValueError: ephpm_kv_lock(): Argument #2 ($ttl) must be greater than or equal to 0
TypeError: ephpm_kv_lock(): Argument #2 ($ttl) must be of type int|float, string given
ValueError: ephpm_kv_lock(): Argument #3 ($wait) must be greater than or equal to 0
ValueError: ephpm_kv_lock(): Argument #3 ($wait) must be finite
ValueError: ephpm_kv_lock(): Argument #4 ($holders) must be between 1 and 1000
ValueError: ephpm_kv_lock(): Argument #4 ($holders) must be between 1 and 1000
ValueError: ephpm_kv_lock(): Argument #4 ($holders) must be between 1 and 1000
ValueError: ephpm_kv_lock(): Argument #5 ($holder) must have 1 to 200 bytes, and must not end with " place:" and a number
ValueError: ephpm_kv_lock(): Argument #5 ($holder) must have 1 to 200 bytes, and must not end with " place:" and a number
ValueError: ephpm_kv_lock(): Argument #5 ($holder) must have 1 to 200 bytes, and must not end with " place:" and a number
ValueError: ephpm_kv_lock(): Argument #1 ($key) must be at most 1000 bytes long for several holders
ValueError: ephpm_kv_unlock(): Argument #1 ($key) must not be empty
TypeError: ephpm_kv_unlock(): Argument #2 ($token) must be of type string, array given
ValueError: ephpm_kv_unlock(): Argument #2 ($token) must be at most 2048 bytes long
false
ValueError: ephpm_kv_extend_lock(): Argument #3 ($ttl) must be finite
ArgumentCountError: ephpm_kv_extend_lock() expects exactly 3 arguments, 2 given
[]
