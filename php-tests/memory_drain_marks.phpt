--TEST--
Marks that do not fit leave room for locks and counters, and the drain goes on with the counters that have one
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php
function drain_all(): array
{
    static $batch = 0;
    $all = [];
    do {
        ["batch" => $batch, "amounts" => $amounts, "more" => $more] = @ephpm_kv_drain("v:", $batch);
        $all += $amounts;
    } while ($more);
    return $all;
}
for ($n = 0; $n < 25_000; $n++) {
    ephpm_kv_incr("v:$n");
}
$first = drain_all();
echo error_get_last()["message"], "\n";
var_dump(count($first) > 1_000 && count($first) < 25_000, ephpm_kv_incr("new"));
for ($n = 0; @ephpm_kv_incr("filler:$n"); $n++);
ephpm_kv_incr(array_key_first($first), 7);
echo json_encode(array_values(drain_all())), " ", count(array_filter(range(1, 30), fn($n) => ephpm_kv_lock("lock$n", 60))), "\n";
?>
--EXPECTF--
ephpm_kv_drain(): prefix "v:": new counters wait, because their marks have no room (ephpm_kv.memory)
bool(true)
int(1)
[7] 30%A
