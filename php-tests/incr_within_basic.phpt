--TEST--
ephpm_kv_incr_within(): it counts only if the result is within the bounds
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
show(ephpm_kv_incr_within("k", -1, 0, 5), ephpm_kv_degraded(), ephpm_kv_exists("k"));
show(ephpm_kv_incr_within("k", 5, 0, 5, 60), ephpm_kv_incr_within("k", 1, 0, 5), ephpm_kv_incr_within("k", -5, 0, 5, 900), ttl("k", 60));
// A plain increment ignores the bounds.
show(ephpm_kv_incr("k", 9), ephpm_kv_incr_within("k", -1, 0, 5), ephpm_kv_incr_within("k", -4, 0, 5));
show(ephpm_kv_incr_within("k", PHP_INT_MAX, PHP_INT_MIN, PHP_INT_MAX), ephpm_kv_get("k"));
ephpm_kv_mset(["text" => "x", 7 => "3"]);
show(ephpm_kv_incr_within("text", 1, 0, 5), ephpm_kv_degraded());
show(ephpm_kv_incr_within(7, "-2", true, 5.0, "60"));
outcomes("incr_within");
?>
--EXPECT--
false false false
5 false 0 60
9 false 5
false "5"
Warning: ephpm_kv_incr_within(): key "text": the value is not an integer
false false
1
counted=4 out_of_bounds=4 undecided=1
