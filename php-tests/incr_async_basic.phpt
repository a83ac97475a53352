--TEST--
ephpm_kv_incr_async(): on one host it counts at once, and returns nothing
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
var_dump(ephpm_kv_incr_async("n"));
ephpm_kv_incr_async("n", 5);
ephpm_kv_incr_async("n", "-2", 60);
echo ephpm_kv_get("n"), " ", ephpm_kv_ttl("n"), "\n";

ephpm_kv_incr_async("timed", ttl: 60);
ephpm_kv_incr_async("timed", 1, 3600.5);
ephpm_kv_incr_async(7);
ephpm_kv_incr_async(7, 1, 0);
echo ephpm_kv_get("timed"), " ", ttl("timed", 60), " ", ephpm_kv_get("7"), " ", ephpm_kv_ttl("7"), "\n";

ephpm_kv_set("text", "abc");
ephpm_kv_incr_async("text");

foreach ([[], [""], ["n", 1, -1], ["n", "x"], ["n", 1, 0, null, 0]] as $arguments) {
    try {
        ephpm_kv_incr_async(...$arguments);
    } catch (Error $e) {
        echo get_class($e), "\n";
    }
}
echo ephpm_kv_get("n"), "\n";
?>
--EXPECTF--
NULL
4 -1
2 60 2 -1

Warning: ephpm_kv_incr_async(): key "text": the value is not an integer in %s on line %d
ArgumentCountError
ValueError
ValueError
TypeError
ArgumentCountError
4
