<?php
// The page. Runs the parts that the query names, and answers with their times and the worker's costs. Times are in microseconds.

declare(strict_types=1);

require __DIR__ . '/stores.php';

/** Reads values, and stores the missing ones as an application would. Returns whether all were there. */
function read_cached(Store $store, int $count, int $bytes): bool
{
    for ($misses = 0, $i = 0; $i < $count; $i++) {
        if (strlen($store->get("cache:$bytes:$i") ?? '') !== $bytes) {
            $store->set("cache:$bytes:$i", str_repeat('v', $bytes));
            $misses++;
        }
    }
    return $misses === 0;
}

/** @return list<string> the keys of read_cached() */
function cache_keys(int $count, int $bytes): array
{
    return array_map(static fn(int $i): string => "cache:$bytes:$i", range(0, $count - 1));
}

/**
 * Reads values from APCu, and fills it from the store after a miss. Returns whether APCu had all.
 *
 * @param list<string> $keys
 */
function read_from_apcu(Store $store, array $keys): bool
{
    if (count(array_filter(apcu_fetch($keys))) === count($keys)) {
        return true;
    }
    apcu_store(array_combine($keys, $store->getAll($keys)), null, CACHE_SECONDS);
    return false;
}

/** Shows in a trace of system calls where a part begins or ends. */
function mark(string $border): void
{
    isset($_SERVER['TRACED']) && file_exists("/run/part-$border");
}

/**
 * Opens and closes a session. Returns whether it still had its data.
 *
 * @param array<string, int> $changes
 */
function use_session(int $visitor, array $changes): bool
{
    session_id("visitor-$visitor");
    if (!session_start()) {
        return false;
    }
    $hadData = isset($_SESSION['profile']);
    $_SESSION['profile'] ??= str_repeat('s', 2_000);
    $_SESSION = array_replace($_SESSION, $changes);
    return session_write_close() && $hadData;
}

/** Takes about 20 ms of a processor on average. */
function compute(): bool
{
    for ($i = mt_rand(0, 300_000); $i > 0; $i--) {
        md5("x$i");
    }
    return true;
}

/** @param array<string, int> $usage of getrusage() */
function used_microseconds(array $usage): int
{
    return ($usage['ru_utime.tv_sec'] + $usage['ru_stime.tv_sec']) * 1_000_000 + $usage['ru_utime.tv_usec'] + $usage['ru_stime.tv_usec'];
}

$store = requested_store();
[$visitor, $number] = [(int)$_GET['visitor'], (int)$_GET['number']];
[$times, $failed] = [[], []];
$keys = array_intersect(['gets', 'mget', 'apcu'], $_GET['parts'] ?? []) ? [...cache_keys(20, 100), ...cache_keys(3, 20_000)] : [];
[$fragmentKey, $fragment] = ["fragment:$_GET[fragment]", $number . str_repeat('w', 5_000)];
$before = getrusage();
foreach ($_GET['parts'] ?? [] as $part) {
    mark('begins');
    $start = hrtime(true);
    $succeeded = match ($part) {
        'limit' => $store->hit("limit:$visitor", 'fixed'),
        'session' => use_session($visitor, ['last_request' => $number]),
        'small' => read_cached($store, 20, 100),
        'large' => read_cached($store, 3, 20_000),
        'write' => $store->set($fragmentKey, $fragment),
        'lock' => $store->lockAndRelease("lock:$number", "token:$number"),
        'increment' => $store->increment("views:$visitor"),
        'allowance' => $store->hit("allowance:$visitor", 'allowance'),
        'unchanged' => use_session($visitor, []),
        'gets' => count(array_filter(array_map($store->get(...), $keys))) === count($keys),
        'mget' => count(array_filter($store->getAll($keys))) === count($keys),
        'apcu' => read_from_apcu($store, $keys),
        'writes' => $store->set($fragmentKey, $fragment) && !$store->isDegraded() && $store->increment("views:$visitor"),
        'writes_at_once' => $store->setAndIncrement($fragmentKey, $fragment, "views:$visitor"),
        'compute' => compute(),
    };
    $times[$part] = (hrtime(true) - $start) / 1e3;
    mark('ends');
    // Without a call, the flag is still that of the previous part.
    $isDegraded = $part !== 'compute' && $store->isDegraded();
    if (!$succeeded || $isDegraded) {
        $failed[] = $part;
    }
}
$after = getrusage();
echo json_encode([
    'visitor' => $visitor,
    'times' => $times,
    'failed' => $failed,
    'cpu' => used_microseconds($after) - used_microseconds($before),
    'wakeups' => $after['ru_nvcsw'] - $before['ru_nvcsw'],
]);
