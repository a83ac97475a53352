--TEST--
A drain goes on when sessions in use, or the reserves of other kinds, take all memory that counters leave
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php
require __DIR__ . "/drain.inc";
foreach ([true, false] as $inUse) {
    ephpm_kv_flush_all();
    ephpm_kv_incr_multi($counters = ones("old:", 3000) + ones("new:", 300));
    drain_all("old:");
    drain_all("old:");
    for ($n = 0; $n < 15_000; $n++) {
        ephpm_kv_mset(["page$n" => str_repeat("x", 300), "integer$n" => "5", "session:{s$n}" => str_repeat("x", 100)]);
        $inUse && ephpm_kv_expire("session:{s$n}", 600);
        ephpm_ratelimit("l$n", 5, 600);
    }
    foreach (range(1, 3) as $round) {
        while (@ephpm_kv_incr("filler:" . $n++));
        ephpm_kv_incr_multi($counters);
        show(drain_all("old:"), drain_all("old:"), drain_all("new:"), drain_all("new:"));
    }
}
?>
--EXPECTF--
3000 0 600 0
3000 0 300 0
3000 0 300 0
3000 0 600 0
3000 0 300 0
3000 0 300 0%A
