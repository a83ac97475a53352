<?php
// The pages of a site whose memory is full. Prints the result of one of them as JSON.
declare(strict_types=1);

const POLICIES = ['fixed', 'sliding', 'gcra'];

/** Caches so many pages, and returns how many were refused. */
function cache(string $prefix, int $count, int $length): int
{
    for ($refused = $i = 0; $i < $count; $i++) {
        $refused += (int)!ephpm_kv_set("$prefix:$i", str_repeat('p', $length), 3600);
    }
    return $refused;
}

/** A request of a visitor. Returns how many the session has seen. */
function visit(string $id, int $lifetime = 3600): int
{
    session_id($id);
    session_start(['save_handler' => 'ephpm_kv', 'use_cookies' => 0, 'cache_limiter' => '', 'gc_maxlifetime' => $lifetime]);
    $_SESSION['cart'] = str_repeat('c', 1500);
    return $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
}

/** Opens a session for each request, as a crawler without cookies does. */
function crawl(string $prefix, int $count, int $lifetime): bool
{
    for ($i = 0; $i < $count; $i++) {
        visit("$prefix-$i", $lifetime);
        session_write_close();
    }
    return true;
}

/** Tries to take the locks of so many jobs, and returns how many it got. */
function lock(string $prefix, int $count): int
{
    $take = fn(int $i): bool => $i % 2 === 0
        ? ephpm_kv_setnx("$prefix:$i", 'a job', 3600)
        : ephpm_kv_setnx("$prefix:$i", str_repeat('j', 300), kind: 'lock');
    return count(array_filter(range(1, $count), $take));
}

/** So many hits of one client on a limit of five an hour. Returns how many passed, for each policy. */
function hit(string $client, int $hits): array
{
    $passes = fn(string $policy): bool => ephpm_ratelimit("$policy:$client", 5, 3600, policy: $policy)['allowed'];
    return array_map(fn(string $policy): int => count(array_filter(array_fill(0, $hits, $policy), $passes)), POLICIES);
}

/** One hit of each of so many clients. Returns how many were refused, and how many were flagged for the full memory. */
function flood(string $network, int $clients, int $digits, int $window): array
{
    for ($refused = $flagged = $i = 0; $i < $clients; $i++) {
        $said = ephpm_ratelimit("ip:$network:" . str_pad("$i", $digits, '0', STR_PAD_LEFT), 300, $window);
        $refused += (int)!$said['allowed'];
        $flagged += (int)($said['degraded'] && str_starts_with(ephpm_kv_degraded_reason(), 'memory_full'));
    }
    return [$refused, $flagged];
}

echo json_encode(eval("return {$_GET['code']};"));
