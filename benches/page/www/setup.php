<?php
// The requests that prepare a measurement.

declare(strict_types=1);

require __DIR__ . '/stores.php';

function is_ready(): bool
{
    try {
        return requested_store()->isReady();
    } catch (RedisException) {
        return false;
    }
}

function has_allowance(): bool
{
    try {
        requested_store()->hit('probe', 'allowance');
        return true;
    } catch (ValueError) {
        return false;
    }
}

/** Writes a megabyte of new cache values, and returns how many were stored. */
function fill(Store $store): int
{
    $write = static fn(): bool => $store->set('filling:' . bin2hex(random_bytes(8)), str_repeat('f', 5_000));
    return count(array_filter(range(1, 200), $write));
}

/** A worker connects at once to an owner for which it has several keys. */
function connect_to_owners(int $hosts): bool
{
    $keys = array_map(static fn(int $i): string => "connect:$i", range(1, 16 * $hosts));
    return ephpm_kv_mset(array_fill_keys($keys, 'v'), CACHE_SECONDS);
}

echo json_encode(match ($_GET['action']) {
    'pid' => getmypid(),
    'is_ready' => is_ready(),
    'has_allowance' => has_allowance(),
    'connect' => connect_to_owners((int)$_GET['hosts']),
    'fill' => fill(requested_store()),
    'evictions' => requested_store()->evictions(),
    'keys' => requested_store()->keys(),
    'degraded_answers' => requested_store()->degradedAnswers(),
});
