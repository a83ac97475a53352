<?php
// Calls functions with random arguments: calls.php SEED CALLS. Each line has a call with its answer, and apart from it the times in it.

declare(strict_types=1);

mt_srand((int)$argv[1]);
set_error_handler(static function (int $level, string $message) use (&$warning): bool {
    $warning = $message;
    return true;
});
$one = static fn(mixed ...$of): mixed => $of[mt_rand(0, count($of) - 1)];
$key = static fn(): string => $one('a', 'b', 'c', '12', "\0\xff\"", mt_rand(0, 99) ? 'd' : $one('', str_repeat('k', 1025)));
$by = static fn(): int => $one(1, 1, -3, 0, 40, PHP_INT_MAX, PHP_INT_MIN, mt_rand());
$value = static fn(): string => $one('', '7', '-7', '07', '1.5', 'text', (string)PHP_INT_MAX, '9223372036854775808', mt_rand(0, 9) ? 'x' : str_repeat('v', 2000));
$ttl = static fn(): int|float => $one(0, 600, 5000.5, 100000, mt_rand(0, 9) ? 600 : $one(-1, NAN, INF, 315576001));
$kind = static fn(): ?string => $one(null, null, 'cache', 'limit', 'lock', mt_rand(0, 9) ? null : $one('', 'Lock', 'counter'));
// Each policy and window has its own keys: a millisecond may decide what a new rule takes over.
$rule = static function (?string $name = null) use ($one, $key): array {
    [$name, $window, $policy] = [$name ?? $key(), $one(3600, mt_rand(0, 9) ? 7200.5 : 0), $one('fixed', 'sliding', 'gcra', 'allowance')];
    return [
        $name === '' ? '' : "$name $window $policy", $one(3, 7, mt_rand(0, 9) ? 5 : 0), $window,
        $one(1, 1, 1, 2, 0, -1, 5, PHP_INT_MIN, PHP_INT_MAX), $policy,
    ];
};
// The extension picks a random place of a semaphore and a random token, so these locks have one named holder.
$holder = static fn(): string => $one('anne', 'anne', '7', 'text', mt_rand(0, 9) ? 'bob' : $one('', 'anne place:1', str_repeat('h', 201)));
$batches = [];
$calls = [
    'ephpm_kv_incr' => fn() => [$key(), $by(), $kind()], 'ephpm_kv_decr' => fn() => [$key(), $by()],
    'ephpm_kv_incr_by' => fn() => [$key(), $by()], 'ephpm_kv_incr_ttl' => fn() => [$key(), $by(), $ttl(), $kind()],
    'ephpm_kv_incr_async' => fn() => [$key(), $by(), $ttl()],
    'ephpm_kv_incr_multi' => fn() => [[$key() => $by(), $key() => $by(), 5 => $one(1, 1, '1', null)], $one(null, 600, $ttl())],
    'ephpm_kv_get' => fn() => [$key()], 'ephpm_kv_exists' => fn() => [$key()], 'ephpm_kv_del' => fn() => [$key()],
    'ephpm_kv_ttl' => fn() => [$key()], 'ephpm_kv_pttl' => fn() => [$key()], 'ephpm_kv_expire' => fn() => [$key(), $ttl()],
    'ephpm_kv_set' => fn() => [$key(), $value(), $ttl(), $kind()], 'ephpm_kv_setnx' => fn() => [$key(), $value(), $ttl(), $kind()],
    'ephpm_kv_append' => fn() => [$key(), $value()],
    'ephpm_kv_cas' => fn() => [$key(), $one(null, '7', $value()), $one(null, $value()), $ttl(), $kind()],
    'ephpm_ratelimit' => $rule, 'ephpm_ratelimit_reset' => fn() => [$rule()[0]],
    'ephpm_ratelimit_peek' => fn() => array_diff_key($rule(), [3 => 0]),
    'ephpm_ratelimit_multi' => fn() => [[$rule(), 'second' => $rule('another')]],
    'ephpm_kv_lock' => fn() => [$key(), $ttl(), $one(0, 0, 0, 0.001, -1), mt_rand(0, 9) ? 1 : $one(0, 1001), $holder()],
    'ephpm_kv_unlock' => fn() => [$key(), $holder()], 'ephpm_kv_extend_lock' => fn() => [$key(), $holder(), $ttl()],
    'ephpm_kv_incr_within' => fn() => [$key(), $by(), $one(0, -5, PHP_INT_MIN), $one(-1, 8, PHP_INT_MAX), $ttl()],
    'ephpm_kv_drain' => function () use ($key, $one, &$batches): array {
        return [$prefix = $key(), ($batches[$prefix] ?? 0) + $one(0, 0, 0, 0, -1, -1, -2, 1)];
    },
    'ephpm_kv_mget' => fn() => [[$key(), 'named' => $key(), $one(12, 5, 1.5, true, null, [])]],
    'ephpm_kv_mset' => fn() => [[$key() => $value(), $key() => $one(7, 1.5, true, null, [])], $ttl()],
    'ephpm_kv_parallel' => fn() => [[
        $key() => $one(['get'], ['get_fresh'], ['get_copy'], ['del'], ['unlock_async', $holder()], ['del', 1], []),
        $key() => $one(['set', $value(), $ttl(), $kind()], ['fill', $value(), $ttl()], ['set', $one('5', 5, null)]),
        $key() => ['cas', $one(null, '7', $value()), $one(null, $value()), $ttl(), $kind()],
    ]],
    'ephpm_kv_getdel' => fn() => [$key()], 'ephpm_kv_getex' => fn() => [$key(), $ttl()], 'ephpm_kv_persist' => fn() => [$key()],
    'ephpm_kv_strlen' => fn() => [$key()], 'ephpm_kv_type' => fn() => [$key()],
    'ephpm_kv_set_if_eq' => fn() => [$key(), $one('7', $value()), $value(), $one(-1, -1.0, -2, $ttl())],
    'ephpm_kv_del_if_eq' => fn() => [$key(), $one('7', $value())],
    'ephpm_kv_flush_all' => fn() => mt_rand(0, 9) ? [1] : [],
];
for ($n = 0; $n < $argv[2]; $n++) {
    $function = array_rand($calls);
    $arguments = $calls[$function]();
    $warning = null;
    try {
        $result = $function(...$arguments);
    } catch (Error $error) {
        $result = get_class($error) . ': ' . $error->getMessage();
    }
    $times = [];
    if (is_array($result) && isset($result['allowed'])) {
        // Which rule is the strictest may be a matter of a millisecond.
        $result = $result['rules'] ?? [$result];
        foreach ($result as &$said) {
            array_push($times, $said['reset_after'], $said['retry_after']);
            unset($said['reset_after'], $said['retry_after']);
        }
        unset($said);
    } elseif (isset($result['batch'])) {
        $batches[$arguments[0]] = $result['batch'];
        $result[] = array_values(preg_grep('/^ephpm_kv_outcomes_total/', explode("\n", ephpm_kv_metrics())));
    } elseif ($function === 'ephpm_ratelimit_reset') {
        // A millisecond may decide whether there was anything.
        $result = null;
    } elseif (in_array($function, ['ephpm_kv_ttl', 'ephpm_kv_pttl'], true) && is_int($result) && $result > 0) {
        [$times, $result] = [[$function === 'ephpm_kv_ttl' ? $result : $result / 1000], null];
    }
    // Limits are left out: a millisecond may decide whether one has an entry.
    $entries = array_column(array_slice(ephpm_kv_info()['memory'], 0, 4), 'entries');
    $answer = "$function " . var_export([$arguments, $result, $warning, ephpm_kv_degraded(), implode(' ', $entries)], true);
    echo json_encode([$answer, $times], JSON_INVALID_UTF8_SUBSTITUTE), "\n";
}
