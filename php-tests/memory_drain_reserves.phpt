--TEST--
A drain goes on when sessions in use, or the reserves of other kinds, take all memory that counters leave
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php
require __DIR__ . "/show.inc";
function drain_all(string $prefix, int &$batch): int
{
    $sum = 0;
    do {
        ["batch" => $batch, "amounts" => $amounts, "more" => $more] = @ephpm_kv_drain($prefix, $batch) ?: exit("the drain has failed");
        $sum += array_sum($amounts);
    } while ($more || $amounts);
    return $sum;
}
$ones = fn(string $prefix, int $count) => array_fill_keys(array_map(fn($n) => "$prefix$n", range(1, $count)), 1);
foreach ([true, false] as $inUse) {
    ephpm_kv_flush_all();
    $old = $new = 0;
    ephpm_kv_incr_multi($counters = $ones("old:", 3000) + $ones("new:", 200));
    drain_all("old:", $old);
    for ($n = 0; $n < 15_000; $n++) {
        ephpm_kv_mset(["page$n" => str_repeat("x", 300), "integer$n" => "5", "session:{s$n}" => str_repeat("x", 100)]);
        $inUse && ephpm_kv_expire("session:{s$n}", 600);
        ephpm_ratelimit("l$n", 5, 600);
    }
    foreach (range(1, 3) as $round) {
        while (@ephpm_kv_incr("filler:" . $n++));
        ephpm_kv_incr_multi($counters);
        show(drain_all("old:", $old), drain_all("new:", $new));
    }
}
?>
--EXPECTF--
3000 400
3000 200
3000 200
3000 400
3000 200
3000 200%A
