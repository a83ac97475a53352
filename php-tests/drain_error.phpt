--TEST--
ephpm_kv_drain(): wrong arguments throw and change nothing
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
attempt(
    fn() => ephpm_kv_drain("", 0),
    fn() => ephpm_kv_drain(str_repeat("p", 1001), 0),
    fn() => ephpm_kv_drain("p", -1),
    fn() => ephpm_kv_drain("p", PHP_INT_MAX),
    fn() => ephpm_kv_drain("p", "last"),
    fn() => ephpm_kv_drain("p"),
);
show(ephpm_kv_keys());
?>
--EXPECT--
ValueError: ephpm_kv_drain(): Argument #1 ($prefix) must not be empty
ValueError: ephpm_kv_drain(): Argument #1 ($prefix) must be at most 1000 bytes long
ValueError: ephpm_kv_drain(): Argument #2 ($committed) must be 0 or the number of a batch
ValueError: ephpm_kv_drain(): Argument #2 ($committed) must be 0 or the number of a batch
TypeError: ephpm_kv_drain(): Argument #2 ($committed) must be of type int, string given
ArgumentCountError: ephpm_kv_drain() expects exactly 2 arguments, 1 given
[]
