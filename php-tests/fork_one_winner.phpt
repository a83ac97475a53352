--TEST--
Among forked processes a lock, a bounded increment and ephpm_kv_getdel() have one winner
--EXTENSIONS--
ephpm_kv
pcntl
--FILE--
<?php
require __DIR__ . "/show.inc";
$rounds = getenv("EPHPM_KV_TEST_FULL") ? 2000 : 200;
$stock = 3 * $rounds / 2;
ephpm_kv_mset(["stock" => $stock, "guarded" => 0] + array_fill(0, $rounds, "code"));
$gate = ephpm_kv_lock("lock", 600);
for ($child = 0; $child < 4; $child++) {
    if (pcntl_fork() === 0) {
        for ($n = 0; $n < $rounds; $n++) {
            $token = patiently(fn() => ephpm_kv_lock("lock", 600, 3600));
            $count = patiently(fn() => ephpm_kv_get("guarded"));
            $n % 100 || usleep(100);
            patiently(fn() => ephpm_kv_set("guarded", $count + 1));
            patiently(fn() => ephpm_kv_unlock("lock", $token));
            $isSold = patiently(fn() => ephpm_kv_incr_within("stock", -1, 0, $stock)) !== false;
            $hasCode = patiently(fn() => ephpm_kv_getdel($n)) !== null;
            patiently(fn() => ephpm_kv_incr("sold", (int) $isSold));
            patiently(fn() => ephpm_kv_incr("codes", (int) $hasCode));
        }
        exit;
    }
}
patiently(fn() => ephpm_kv_unlock("lock", $gate));
while (pcntl_wait($status) > 0);
show(array_map(fn($count) => $count / $rounds, ephpm_kv_mget(["guarded", "sold", "stock", "codes"])));
?>
--EXPECT--
[4,1.5,0,1]
