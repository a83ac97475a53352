<?php
// Two hosts restart PHP at the same moment, as FrankenPHP does at opcache_reset(). Only the first start waits for the cluster.

require dirname(__DIR__, 2) . '/php-tests/cluster.inc';

if ($thread === -1) {
    $expected = 2 * ($cycle + 1) * $threads * $requests * 10;
    $sum = fn() => array_sum(array_map(fn($n) => (int) ephpm_kv_get("hits$n"), range(1, 10)));
    // The other host ends its cycle when it has seen the same.
    until(fn() => $sum() >= $expected) && ($cycle < 3 || $sum() === $expected) or exit("cycle $cycle: {$sum()} is not $expected\n");
    return;
}
$cycle > 0 || ready(2) or exit("not ready\n");
for ($n = 1; $n <= 10; $n++) {
    $owner = ephpm_kv_owner("hits$n");
    ephpm_kv_incr("hits$n");
    $reason = ephpm_kv_degraded_reason();
    // The founder hands over half of its slots. A thread that counts meanwhile cannot know what the new owner has answered.
    $movedMidCall = fn() => $owner === ini_get('ephpm_kv.node_id')
        && str_starts_with($reason, 'moving:')
        && until(fn() => !in_array(ephpm_kv_owner("hits$n"), [$owner, ''], true));
    ephpm_kv_degraded() && !$movedMidCall() && exit("cycle $cycle: $reason\n");
}
