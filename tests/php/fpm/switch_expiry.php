<?php

// Deletes from each store those of the given sessions that it has not renewed since a time, in Unix seconds.
// That leaves what the stores would have one lifetime after that time.

declare(strict_types=1);

$redis = new Redis();
$redis->connect("{$_GET['site']}/redis.sock");
$end = $_GET['since'] + ini_get('session.gc_maxlifetime');
$expires = function (Closure $readMs) use ($end): bool {
    // A stall between the two clocks would move the expiry.
    do {
        [$now, $leftMs] = [microtime(true), $readMs()];
    } while (microtime(true) - $now > 0.02);
    return $leftMs > 0 && $now + $leftMs / 1000 < $end;
};
foreach (explode(' ', $_GET['ids']) as $id) {
    foreach ($redis->keys("*$id") as $key) {
        $expires(fn(): int => $redis->pttl($key)) && $redis->del($key);
    }
    foreach (["session:{{$id}}", 'session:{' . hash('xxh3', session_name()) . ".$id}"] as $key) {
        // Only the owner's expiry is up to date.
        $isOwner = ephpm_kv_owner($key) === ephpm_kv_info()['node_id'];
        $isOwner && $expires(fn(): int => ephpm_kv_pttl($key)) && ephpm_kv_del($key);
    }
}
