--TEST--
A drain that finds no room in the table of prefixes works, and warns if its counters expire
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

require __DIR__ . "/drain.inc";
array_map(drain_all(...), array_keys(ones("other", 200)));
show(ephpm_kv_incr("v:a"), ephpm_kv_drain("v:", 0)["amounts"]);
show(ephpm_kv_incr_ttl("v:b", 2, 600), ephpm_kv_drain("v:", 1)["amounts"]);
ephpm_kv_del_prefix("drain:other");
show(ephpm_kv_drain("v:", 2)["amounts"]);
?>
--EXPECT--
1 {"v:a":1}
Warning: ephpm_kv_drain(): prefix "v:": too many prefixes are drained, so its counters lose their last gains when they expire
2 {"v:b":2}
[]
