--TEST--
A flood of clients switches no limit off, takes no lock, and is flagged, counted and logged
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php
$passes = fn(string $client) => count(array_filter(range(1, 8), fn() => ephpm_ratelimit($client, 5, 3600)["allowed"]));
var_dump($passes("heavy"), ephpm_kv_setnx("lock", "job", 3600), ephpm_ratelimit("early", 5, 3600)["degraded"]);
for ($allowed = $i = 0; $i < 100000; $i++) {
    $allowed += (int) ephpm_ratelimit("bot:$i", 5, 3600)["allowed"];
}
var_dump($allowed, $passes("heavy"), $passes("new"), ephpm_kv_setnx("lock", "other job", 3600));
var_dump(ephpm_ratelimit("late", 5, 3600)["degraded"], ephpm_kv_degraded_reason(), ephpm_ratelimit("heavy", 5, 3600)["degraded"]);
var_dump(ephpm_kv_set("page", str_repeat("p", 20000)), ephpm_kv_info()["memory"]["limits"]["evictions"] > 50000);
?>
--EXPECTF--
int(5)
bool(true)
bool(false)
int(100000)
int(0)
int(5)
bool(false)
bool(true)
string(%d) "memory_full: this host has evicted limits or refused a key, because its memory is full (ephpm_kv.memory)"
bool(false)
bool(true)
bool(true)
ephpm_kv: memory is full: evicted %d limits, so some clients get more hits than their limit; raise ephpm_kv.memory
ephpm_kv: memory is full: the kind limits takes %d% of it, and grows by the keys "bot:*"
