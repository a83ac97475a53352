--TEST--
ephpm_kv_drain(): a batch comes again until it is committed, and each amount is in one batch
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
show(ephpm_kv_drain("v:", 0));
ephpm_kv_incr_multi(["v:a" => 3, "v:b" => -2, "v:zero" => 0, "71" => 1]);
ephpm_kv_set("v:text", "x");
show(ephpm_kv_drain("v:", 0));
show(ephpm_kv_incr("v:a"), ephpm_kv_drain("v:", 0));
show(ephpm_kv_drain("v:", 1));
show(ephpm_kv_drain("v:", 0));
show(ephpm_kv_drain("v:", 2));
outcomes("drain");

echo "each prefix has its own marks\n";
show(ephpm_kv_drain("v:a", 0), ephpm_kv_drain(7, "0")["amounts"][71]);

echo "a counter that begins again counts from 0\n";
ephpm_kv_del("v:a");
show(ephpm_kv_drain("v:", 2)["amounts"], ttl("drained:2:v:a", 3600));
ephpm_kv_incr("v:a", 4);
ephpm_kv_set("v:b", "10");
show(ephpm_kv_drain("v:", 2), ephpm_kv_drain("v:", 3)["amounts"], ephpm_kv_ttl("drained:2:v:a"));

show(ephpm_kv_drain("v:", 9));
ephpm_kv_set("drain:v:", "mine");
show(ephpm_kv_drain("v:", 9));
?>
--EXPECT--
{"batch":0,"amounts":[],"more":false}
{"batch":1,"amounts":{"v:a":3,"v:b":-2},"more":false}
4 {"batch":1,"amounts":{"v:a":3,"v:b":-2},"more":false}
{"batch":2,"amounts":{"v:a":1},"more":false}
Warning: ephpm_kv_drain(): prefix "v:": $committed is too old: the last batch is 2
false
{"batch":2,"amounts":[],"more":false}
new=2 repeated=1 empty=2 failed=1
each prefix has its own marks
{"batch":1,"amounts":{"v:a":4},"more":false} 1
a counter that begins again counts from 0
[] 3600
{"batch":3,"amounts":{"v:a":4,"v:b":10},"more":false} [] -1
Warning: ephpm_kv_drain(): prefix "v:": the store has lost the batches after 3, so some amounts may come again
{"batch":9,"amounts":[],"more":false}
Warning: ephpm_kv_drain(): prefix "v:": a script has overwritten a key of this drain
false
