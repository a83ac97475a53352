<?php
// Exercises the store while workers are killed: short-lived counters, deletes, expiry changes, reads, and enough values
// to force eviction. Prints the number of increments.
mt_srand((int)$_GET['seed']);
error_reporting(error_reporting() & ~E_WARNING); // memory is small: writes may be refused
$increments = 0;
$host = ephpm_kv_info()['node_id'];
for ($n = (int)$_GET['n']; $n > 0; $n--) {
    $number = mt_rand(0, 1199);
    $key = 'churn:' . str_repeat('k', $number % 3 * 20) . $number;
    // Prefer local keys, so that a kill finds the worker in the store and not waiting for another host.
    if (mt_rand(0, 9) > 0 && ephpm_kv_owner($key) !== $host) {
        continue;
    }
    match (mt_rand(0, 7)) {
        0 => ephpm_kv_del($key),
        1 => ephpm_kv_expire($key, mt_rand(1, 50) / 100),
        2 => ephpm_kv_set($key, str_repeat('v', mt_rand(0, 6000)), mt_rand(1, 20)),
        3 => ephpm_kv_get($key),
        default => $increments += (int)(ephpm_kv_incr_ttl($key, 1, mt_rand(1, 100) / 100) !== false),
    };
}
echo $increments;
