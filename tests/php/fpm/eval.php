<?php
// Prints the value of an expression as JSON. Under the CLI it is a queue worker, and does so for each line of its input.
declare(strict_types=1);

const TTL = 3600;

/** Writes so many counters, a tenth as many sessions and a hundredth as many used-up limits. */
function fill(int $counters): bool
{
    for ($i = 0; $i < $counters; $i++) {
        ephpm_kv_incr_ttl("counter:$i", $i + 1, TTL);
    }
    for ($i = 0; $i < $counters / 10; $i++) {
        open_session("visitor$i", ['gc_maxlifetime' => TTL]);
        $_SESSION['cart'] = str_repeat("$i,", 150);
        session_write_close();
    }
    for ($i = 0; $i < $counters / 100; $i++) {
        limit($i);
    }
    return true;
}

/** Whether the TTL, of which `$left` reads the seconds that remain, began between two Unix times. */
function began(Closure $left, float $from, float $to): bool
{
    // The store's clocks are coarse, and each load of a snapshot and each copy reads them again.
    $ticks = 0.25;
    [$before, $age, $after] = [microtime(true), TTL - $left(), microtime(true)];
    return $after - $age >= $from - $ticks && $before - $age <= $to + $ticks;
}

/** Describes a key, for a list of what is missing. */
function describe(string $key, float $from): string
{
    $began = microtime(true) + ephpm_kv_pttl($key) / 1000 - TTL - $from;
    return sprintf('%s is %.20s, with a TTL from %.3f s after the first write', $key, @ephpm_kv_get($key) ?? 'missing', $began);
}

function shorten(array $missing): array
{
    return count($missing) > 5 ? [...array_slice($missing, 0, 5), count($missing) . ' in all'] : $missing;
}

/** Names the things of fill() that are missing, or whose TTL did not begin between the two times. */
function missing(int $counters, float $from, float $to): array
{
    $missing = [];
    for ($i = 0; $i < $counters; $i++) {
        if ((int)ephpm_kv_get("counter:$i") !== $i + 1 || !began(fn() => ephpm_kv_pttl("counter:$i") / 1000, $from, $to)) {
            $missing[] = describe("counter:$i", $from);
        }
    }
    for ($i = 0; $i < $counters / 10; $i++) {
        // Each call of this function renews the sessions.
        $lasts = began(fn() => ephpm_kv_pttl("session:{visitor$i}") / 1000, $from, microtime(true));
        open_session("visitor$i", ['gc_maxlifetime' => TTL]);
        if (($_SESSION['cart'] ?? '') !== str_repeat("$i,", 150) || !$lasts) {
            $missing[] = "session $i";
        }
        session_abort();
    }
    for ($i = 0; $i < $counters / 100; $i++) {
        if (limit($i)['allowed'] || $i % 3 === 0 && !began(fn() => limit($i)['retry_after'], $from, $to)) {
            $missing[] = "limit $i";
        }
    }
    return shorten($missing);
}

/** Writes so many small values, large values, locks and deleted keys. The large values and the locks have a TTL. */
function fill_values(int $count): bool
{
    for ($i = 0, $done = true; $i < $count; $i++) {
        $done = $done && ephpm_kv_set("small:$i", "value $i") && ephpm_kv_set("large:$i", str_repeat("$i,", 10_000), TTL)
            && ephpm_kv_setnx("lock:$i", "holder $i", TTL) && ephpm_kv_set("deleted:$i", 'old') && ephpm_kv_del("deleted:$i");
    }
    return $done;
}

/** Like missing(), for the things of fill_values(). */
function missing_values(int $count, float $from, float $to): array
{
    $missing = [];
    $lasts = fn(string $key) => began(fn() => ephpm_kv_pttl($key) / 1000, $from, $to);
    for ($i = 0; $i < $count; $i++) {
        array_push($missing, ...array_keys([
            "small:$i" => ephpm_kv_get("small:$i") === "value $i" && ephpm_kv_pttl("small:$i") === -1,
            "large:$i" => ephpm_kv_get("large:$i") === str_repeat("$i,", 10_000) && $lasts("large:$i"),
            "lock:$i" => !ephpm_kv_setnx("lock:$i", 'rival') && ephpm_kv_get("lock:$i") === "holder $i" && $lasts("lock:$i"),
            "deleted:$i" => ephpm_kv_get("deleted:$i") === null,
        ], false));
    }
    return shorten(array_map(fn(string $key) => describe($key, $from), $missing));
}

function limit(int $i): array
{
    return ephpm_ratelimit("client:$i", 1, TTL, policy: ['fixed', 'sliding', 'gcra'][$i % 3]);
}

function open_session(string $id, array $options = []): bool
{
    session_id($id);
    return session_start($options + ['save_handler' => 'ephpm_kv', 'use_cookies' => 0, 'cache_limiter' => '']);
}

if (PHP_SAPI !== 'cli') {
    echo json_encode(eval("return {$_GET['code']};"), JSON_UNESCAPED_SLASHES);
    return;
}
while (($code = fgets(STDIN)) !== false) {
    echo json_encode(eval("return $code;")), "\n";
}
