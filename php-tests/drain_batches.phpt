--TEST--
ephpm_kv_drain(): a round ends although all counters keep growing, also with long keys and small values
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.value_max=8K
--FILE--
<?php
require __DIR__ . "/show.inc";
foreach ([["a:", 2500, 8], ["b:", 30, 1024], ["c:", 30, 800], ["d:", 1000, 8], [str_repeat("p", 1000), 30, 1024], ["sess:", 30, 45]] as [$prefix, $count, $length]) {
    $ones = array_fill_keys(array_map(fn($n) => str_pad("$prefix$n", $length, "xY"), range(1, $count)), 1);
    [$committed, $sums] = [0, array_map(fn() => 0, $ones)];
    foreach ([true, false] as $grows) {
        do {
            $grows && ephpm_kv_incr_multi($ones);
            ["batch" => $committed, "amounts" => $amounts, "more" => $more] = ephpm_kv_drain($prefix, $committed);
            foreach ($amounts as $key => $amount) {
                $sums[$key] += $amount;
            }
        } while ($more && $committed < 1000);
    }
    show($committed < 1000, array_values($sums) == ephpm_kv_mget(array_keys($ones)));
    ephpm_kv_flush_all();
}
?>
--EXPECT--
true true
true true
true true
true true
true true
true true
