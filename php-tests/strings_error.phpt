--TEST--
ePHPm's functions for strings: wrong arguments throw and change nothing
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.value_max=2K
--FILE--
<?php
require __DIR__ . "/show.inc";
attempt(
    fn() => ephpm_kv_mget("k"),
    fn() => ephpm_kv_mget(["k", ""]),
    fn() => ephpm_kv_mget([["k"]]),
    fn() => ephpm_kv_mset(["k" => 1, "" => 1]),
    fn() => ephpm_kv_mset(["k" => 1, str_repeat("v", 2049) => 1]),
    fn() => ephpm_kv_mset(["k" => 1, "l" => []]),
    fn() => ephpm_kv_mset(["k" => 1, "l" => new stdClass()]),
    fn() => ephpm_kv_mset(["k" => 1, "l" => str_repeat("v", 2049)]),
    fn() => ephpm_kv_mset(["k" => 1], -1),
    fn() => ephpm_kv_getdel(""),
    fn() => ephpm_kv_persist(""),
    fn() => ephpm_kv_strlen(""),
    fn() => ephpm_kv_type(""),
    fn() => ephpm_kv_getex("k", -1),
    fn() => ephpm_kv_getex("k"),
    fn() => ephpm_kv_set_if_eq("k", "a", "b", -2),
    fn() => ephpm_kv_set_if_eq("k", "a", str_repeat("v", 2049)),
    fn() => ephpm_kv_del_if_eq("k", str_repeat("v", 2049)),
    fn() => ephpm_kv_scan(-1),
);
show(ephpm_kv_keys());
?>
--EXPECT--
TypeError: ephpm_kv_mget(): Argument #1 ($keys) must be of type array, string given
ValueError: ephpm_kv_mget(): Argument #1 ($keys) keys must not be empty
TypeError: ephpm_kv_mget(): Argument #1 ($keys) must contain no array
ValueError: ephpm_kv_mset(): Argument #1 ($values) keys must not be empty
ValueError: ephpm_kv_mset(): Argument #1 ($values) keys must be at most 1024 bytes long
TypeError: ephpm_kv_mset(): Argument #1 ($values) must contain no array
Error: Object of class stdClass could not be converted to string
ValueError: ephpm_kv_mset(): Argument #1 ($values) must contain no value that is longer than ephpm_kv.value_max
ValueError: ephpm_kv_mset(): Argument #2 ($ttl) must be greater than or equal to 0
ValueError: ephpm_kv_getdel(): Argument #1 ($key) must not be empty
ValueError: ephpm_kv_persist(): Argument #1 ($key) must not be empty
ValueError: ephpm_kv_strlen(): Argument #1 ($key) must not be empty
ValueError: ephpm_kv_type(): Argument #1 ($key) must not be empty
ValueError: ephpm_kv_getex(): Argument #2 ($ttl) must be greater than or equal to 0
ArgumentCountError: ephpm_kv_getex() expects exactly 2 arguments, 1 given
ValueError: ephpm_kv_set_if_eq(): Argument #4 ($ttl) must be greater than or equal to 0
ValueError: ephpm_kv_set_if_eq(): Argument #3 ($value) must be at most 2048 bytes long
ValueError: ephpm_kv_del_if_eq(): Argument #2 ($expected) must be at most 2048 bytes long
ValueError: ephpm_kv_scan(): Argument #1 ($cursor) must be "0" or come from the previous page
[]
