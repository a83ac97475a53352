<?php

// Writes and checks keys of each kind, as their users do. Prints the result of the given code as JSON.

declare(strict_types=1);

$visit = static function (string $name): int {
    session_id(strtr($name, ':_', '--'));
    session_start(['save_handler' => 'ephpm_kv', 'use_cookies' => 0, 'cache_limiter' => '']);
    $_SESSION['cart'] = str_repeat('c', 2000);
    $visits = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
    session_write_close();
    return $visits;
};
$value = str_repeat('v', 400);
$writes = [
    'cache' => fn ($key) => ephpm_kv_set($key, $value, 3600),
    'integers' => fn ($key) => ephpm_kv_set($key, '7', 3600),
    'counters' => fn ($key) => ephpm_kv_incr($key) === 1,
    'locks' => fn ($key) => ephpm_kv_lock($key, 3600, holder: 'job') !== false,
    'limits' => fn ($key) => ephpm_ratelimit($key, 1, 3600)['allowed'],
    'new_sessions' => fn ($key) => $visit($key) === 1,
    'sessions' => fn ($key) => $visit($key) === 1 && $visit($key) === 2,
    'tombstones' => fn ($key) => ephpm_kv_set($key, 'gone') && ephpm_kv_del($key) === 1,
    'keep' => fn ($key) => ephpm_kv_set($key, $value, 3600, 'keep'),
    'markers' => fn ($key) => ephpm_kv_setnx($key, 'seen', 3600),
];
$isThere = fn (string $kind, string $key): bool => match ($kind) {
    'limits' => !ephpm_ratelimit_peek($key, 1, 3600)['allowed'],
    'new_sessions', 'sessions' => $visit($key) > 1,
    'tombstones' => ephpm_kv_get_fresh($key) === null,
    default => ephpm_kv_get_fresh($key) !== null,
};

/** The keys that `$succeeds` fails for, among five of each kind but one. */
$failing = function (string $round, string $except, Closure $succeeds) use ($writes): array {
    $failed = [];
    foreach (array_diff(array_keys($writes), [$except]) as $kind) {
        $keys = array_map(fn ($number) => "$round:$kind:$number", range(1, 5));
        array_push($failed, ...array_filter($keys, fn ($key) => !$succeeds($kind, $key)));
    }
    return $failed;
};
$refused = fn ($round, $except) => $failing($round, $except, fn ($kind, $key) => $writes[$kind]($key));
$missing = fn ($round, $except) => $failing($round, $except, $isThere);

/** Long names fill the memory with few calls. */
$names = fn (int $host, int $count, int $length = 900): array
    => array_map(fn ($number) => 'flood:' . str_pad("{$host}a$number", $length, 'f'), range(1, $count));

/** Returns how many writes were refused. */
$flood = function (string $kind, int $host, int $bytes) use ($writes, $names): int {
    $keys = str_ends_with($kind, 'sessions') ? $names($host, $bytes >> 11, 20) : $names($host, $bytes >> 10);
    return count(array_filter($keys, fn ($key) => !@$writes[$kind]($key)));
};

/** How many of 20 requests pass a limit of 5, and how many are flagged. */
$limited = function (string $client): array {
    for ($passed = $flagged = $hit = 0; $hit < 20; $hit++) {
        $passed += (int) (ephpm_kv_incr_ttl($client, 1, 3600) <= 5);
        $flagged += (int) str_starts_with(ephpm_kv_degraded_reason(), 'memory_full');
    }
    return [$passed, $flagged];
};

/** Takes each client to its limit of 2, and returns how many hits were allowed. */
$usedUp = fn (array $clients): int => array_sum(array_map(
    fn (string $key): int => count(array_filter([1, 2], fn (): bool => ephpm_ratelimit($key, 2, 3600)['allowed'])),
    $clients,
));

echo json_encode(eval("return {$_GET['code']};"));
