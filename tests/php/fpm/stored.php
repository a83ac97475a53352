<?php

// The keys in the files of tests/stored/. Those files stay as they are: change nothing that a release has written.

declare(strict_types=1);

// The longest window of a limit, in seconds.
const TEN_YEARS = 315_576_000;
const POLICIES = ['fixed', 'sliding', 'gcra'];

function store_keys(): bool
{
    open_session('visitor', ['gc_maxlifetime' => TEN_YEARS]);
    $_SESSION['cart'] = ['tea', 2];
    session_write_close();
    array_map(fn($policy) => ephpm_ratelimit("client:$policy", 5, TEN_YEARS, 2, $policy), POLICIES);
    return ephpm_kv_set("binary\0key", "\0\xff")
        && ephpm_kv_set('large', str_repeat('large,', 2_000), TEN_YEARS - 86_400)
        && ephpm_kv_setnx('taken', 'anne', TEN_YEARS)
        && ephpm_kv_set('deleted', 'old')
        && ephpm_kv_del('deleted');
}

/** Each owner that runs this leaves a share of its own. */
function count_on(): bool
{
    foreach (range(1, 20) as $number) {
        ephpm_kv_incr("up:$number", $number);
        ephpm_kv_incr_ttl("down:$number", -$number, TEN_YEARS);
    }
    return !ephpm_kv_degraded();
}

/** Names what differs from store_keys() and so many rounds of count_on(). */
function differences(int $rounds): array
{
    $expires = fn(string $key) => ephpm_kv_ttl($key) > 0 && ephpm_kv_ttl($key) < 2 * TEN_YEARS;
    $holds = [
        'binary' => ephpm_kv_get("binary\0key") === "\0\xff" && ephpm_kv_ttl("binary\0key") === -1,
        'large' => ephpm_kv_get('large') === str_repeat('large,', 2_000),
        'expiries' => round((ephpm_kv_ttl('taken') - ephpm_kv_ttl('large')) / 3_600) === 24.0,
        'taken' => !ephpm_kv_setnx('taken', 'bob') && ephpm_kv_get('taken') === 'anne' && $expires('taken'),
        'deleted' => ephpm_kv_get('deleted') === null,
        'session' => $expires('session:{visitor}') && open_session('visitor') && $_SESSION === ['cart' => ['tea', 2]],
    ];
    $holds['limits'] = ephpm_kv_info()['memory']['limits']['entries'] >= count(POLICIES);
    // A segment has the uptime of its machine. On one that has run for less, its windows have not begun.
    foreach (ephpm_kv_ttl('taken') >= TEN_YEARS ? [] : POLICIES as $policy) {
        // The room grows over the years.
        $holds[$policy] = ephpm_ratelimit("client:$policy", 5, TEN_YEARS, 1, $policy)['remaining'] < 4;
    }
    foreach (range(1, 20) as $number) {
        $holds["up:$number"] = ephpm_kv_incr("up:$number") === $rounds * $number + 1;
        $holds["down:$number"] = ephpm_kv_incr("down:$number") === 1 - $rounds * $number && $expires("down:$number");
    }
    return array_keys($holds, false);
}
