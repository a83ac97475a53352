--TEST--
ephpm_kv_incr_within(): wrong arguments throw and change nothing
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
attempt(
    fn() => ephpm_kv_incr_within("", 1, 0, 1),
    fn() => ephpm_kv_incr_within("k", 1, 0),
    fn() => ephpm_kv_incr_within("k", 1, 2, 1),
    fn() => ephpm_kv_incr_within("k", 1, 0, INF),
    fn() => ephpm_kv_incr_within("k", 1, 0, 1, -1),
);
show(ephpm_kv_keys());
?>
--EXPECT--
ValueError: ephpm_kv_incr_within(): Argument #1 ($key) must not be empty
ArgumentCountError: ephpm_kv_incr_within() expects at least 4 arguments, 3 given
ValueError: ephpm_kv_incr_within(): Argument #4 ($max) must be greater than or equal to argument #3 ($min)
TypeError: ephpm_kv_incr_within(): Argument #4 ($max) must be of type int, float given
ValueError: ephpm_kv_incr_within(): Argument #5 ($ttl) must be greater than or equal to 0
[]
