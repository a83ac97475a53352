--TEST--
Among forked processes a lock, a bounded increment and ephpm_kv_getdel() have one winner
--EXTENSIONS--
ephpm_kv
pcntl
--FILE--
<?php
require __DIR__ . "/show.inc";
ephpm_kv_mset(["stock" => 3000, "guarded" => 0] + array_fill(0, 2000, "code"));
$gate = ephpm_kv_lock("lock", 600);
for ($child = 0; $child < 4; $child++) {
    if (pcntl_fork() === 0) {
        for ($n = 0; $n < 2000; $n++) {
            $token = ephpm_kv_lock("lock", 600, 30);
            $count = ephpm_kv_get("guarded");
            $n % 100 || usleep(100);
            ephpm_kv_set("guarded", $count + 1);
            ephpm_kv_unlock("lock", $token);
            ephpm_kv_incr("sold", (int) (ephpm_kv_incr_within("stock", -1, 0, 3000) !== false));
            ephpm_kv_incr("codes", (int) (ephpm_kv_getdel($n) !== null));
        }
        exit;
    }
}
ephpm_kv_unlock("lock", $gate);
while (pcntl_wait($status) > 0);
show(ephpm_kv_mget(["guarded", "sold", "stock", "codes"]));
?>
--EXPECT--
["8000","3000","0","2000"]
