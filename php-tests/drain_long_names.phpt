--TEST--
ephpm_kv_drain(): the mark of a long name expires after its counter, and only then
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
foreach (["v:", str_repeat("p", 1000)] as $prefix) {
    foreach (range(1005, 1024) as $length) {
        ephpm_kv_incr_multi([str_pad($prefix, $length - 1, "x") . "a" => 1, str_pad($prefix, $length - 1, "x") . "b" => 2]);
    }
    $sum = array_sum(ephpm_kv_drain($prefix, 0)["amounts"]);
    array_map(ephpm_kv_del(...), ephpm_kv_keys("$prefix*a"));
    $again = ephpm_kv_drain($prefix, 1)["amounts"];
    $ttls = array_map(ephpm_kv_ttl(...), ephpm_kv_keys("drained:*"));
    show($sum, $again, count(array_keys($ttls, -1)), count(array_filter($ttls, fn($ttl) => $ttl > 3500)));
    ephpm_kv_flush_all();
}
?>
--EXPECT--
60 [] 20 20
60 [] 20 20
