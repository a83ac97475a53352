--TEST--
ephpm_kv_drain(): what a counter has gained before its expiry comes once
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

require __DIR__ . "/drain.inc";

/** Counts, and lets the counter expire. */
function live(string $key, int $by): void
{
    ephpm_kv_incr($key, $by);
    ephpm_kv_expire($key, 0.001);
    while (ephpm_kv_exists($key)) {
        usleep(500);
    }
}

ephpm_kv_incr("v:a", 5);
show(drain_all("v:"), drain_all("v"));
live("v:a", 2);
show("the rest", drain_all("v:"), drain_all("v:"), ephpm_kv_keys("v*"));

foreach (range(1, 30) as $by) {
    live("v:a", $by);
}
show("whole lives", ephpm_kv_incr("v:a", 1000), drain_all("v:"));

ephpm_kv_del("v:a");
array_map(live(...), ["v:a", "v:a", "v:a"], [1, 2, -7]);
show("after a delete", drain_all("v:"), drain_all("v:"));

live("v:a", 3);
live($long = str_pad("v:", 1024, "x"), 4);
live("v:b", 5);
show("replaced", ephpm_kv_set("v:a", "text"), ephpm_kv_incr_within($long, 1, 0, 1), ephpm_kv_del("v:b"));
show(drain_all("v:"), drain_all("v:"));
show("another prefix", drain_all("v"), drain_all("v"), ephpm_kv_ttl("drained:1:v:b") > 3500);

ephpm_kv_drain("w:", 0);
live("w:a", 6);
show("no commit", ephpm_kv_drain("w:", 0)["amounts"]);
live("w:a", 7);
show(ephpm_kv_drain("w:", 0)["amounts"], ephpm_kv_drain("w:", 1)["amounts"], ephpm_kv_drain("w:", 2)["amounts"]);

array_map(live(...), ["w:a", "w:a"], [1, 1]);
ephpm_kv_flush_all();
show("a flush", ephpm_kv_drain("w:", 0)["amounts"]);

mt_srand(1);
for ([$step, $left] = [0, drain_all("r:")]; $step < 6000; $step++) {
    ephpm_kv_incr_ttl("r:" . mt_rand(1, 5), $by = mt_rand(-2, 3), mt_rand(1, 12) / 1000);
    $left += $by - (mt_rand(0, $step < 1000 ? 5 : 300) ? 0 : drain_all("r:"));
    usleep(50);
}
show("at random", $left - drain_all("r:"), drain_all("r:"));
?>
--EXPECT--
5 5
"the rest" 2 0 []
"whole lives" 1000 1465
"after a delete" -4 0
"replaced" true 1 0
13 0
"another prefix" 476 0 true
"no commit" {"w:a":6}
{"w:a":6} {"w:a":7} []
"a flush" []
"at random" 0 0
