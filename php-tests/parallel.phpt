--TEST--
ephpm_kv_parallel(): each call, wrong calls, refusals, and more bytes than one part takes
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=32M
--FILE--
<?php

require __DIR__ . "/show.inc";
$run = fn(array $calls) => show(ephpm_kv_parallel($calls));
$run([]);
$run(["a" => ["set", "one", 60, "keep"], 7 => ["fill", "5"], "c" => ["cas", null, "x", 0.5e3], "d" => ["del"]]);
show(ttl("a", 60), ephpm_kv_ttl("7"), ephpm_kv_info()["memory"]["cache"]["entries"]);
$run(["a" => ["get"], 7 => ["get_fresh"], "c" => ["get_copy"], "d" => ["get"]]);
$run(["a" => ["fill", "two"], 7 => ["del"], "c" => ["cas", "y", null]]);
$run(["a" => ["unlock_async", "another"], "l" => ["unlock_async", ephpm_kv_lock("l", 60)]]);
show(ephpm_kv_mget(["a", 7, "c", "l"]));

foreach (["del", ["incr"], ["del", 1], ["set", 5], ["fill", "x", -1], ["set", "x", 0, "kept"]] as $wrong) {
    attempt(fn() => ephpm_kv_parallel(["a" => ["del"], "b" => $wrong]));
}
attempt(fn() => ephpm_kv_parallel(["" => ["get"]]), fn() => ephpm_kv_parallel(array_fill(0, 4097, ["get"])));
show(ephpm_kv_get("a"), count(ephpm_kv_parallel(array_fill(0, 4096, ["get"]))));

$values = array_map(fn(int $n) => str_pad("", 1 << 20, "$n,"), range(0, 9));
ephpm_kv_parallel(array_map(fn(string $value) => ["set", $value], $values));
show(ephpm_kv_parallel(array_fill(0, 10, ["get"]) + ["a" => ["del"]]) === $values + ["a" => true]);
@ephpm_kv_parallel(array_fill(0, 40, ["set", $values[0], 0, "keep"]));
$run(["more" => ["set", $values[0], 0, "keep"], "c" => ["get"]]);
?>
--EXPECTF--
[]
{"a":true,"7":true,"c":true,"d":false}
60 -1 1
{"a":"one","7":"5","c":"x","d":null}
{"a":false,"7":true,"c":false}
{"a":null,"l":null}
["one",null,"x",null]
ValueError: ephpm_kv_parallel(): Argument #1 ($calls) is invalid: the call for key "b" must be a list of a %s
ValueError: %s "b" must be a list of a known name and its arguments
ValueError: %s "b" must be a list of a known name and its arguments
ValueError: %s "b" must have values that are strings no longer than ephpm_kv.value_max
ValueError: %s "b" must have a TTL of 0 to 315576000 seconds
ValueError: %s "b" must have a known kind
ValueError: ephpm_kv_parallel(): Argument #1 ($calls) keys must not be empty
ValueError: ephpm_kv_parallel(): Argument #1 ($calls) must contain at most 4096 calls
"one" 4096
true
Warning: ephpm_kv_parallel(): key "more": memory is full (ephpm_kv.memory)
{"more":null,"c":"x"}%A
