<?php
// Prints the value of an expression as JSON. Under the CLI it is a queue worker, and does so for each line of its input.
declare(strict_types=1);

/** Writes so many counters, a tenth as many sessions and a hundredth as many used-up limits. All end at $end. */
function fill(int $counters, int $end): bool
{
    // The first call may wait for the node, which would move the end of its key.
    ephpm_kv_exists("counter:0");
    $left = fn() => (int)round($end - microtime(true));
    for ($i = 0; $i < $counters; $i++) {
        ephpm_kv_incr_ttl("counter:$i", $i + 1, $left());
    }
    for ($i = 0; $i < $counters / 10; $i++) {
        open_session("visitor$i", ['gc_maxlifetime' => $left()]);
        $_SESSION['cart'] = str_repeat("$i,", 150);
        session_write_close();
    }
    for ($i = 0; $i < $counters / 100; $i++) {
        limit($i, $left());
    }
    return true;
}

/** Names the first things of fill() that are missing, or whose end is more than a second off. */
function missing(int $counters, int $end): array
{
    $missing = [];
    $ends = fn(float $seconds) => abs(microtime(true) + $seconds - $end) <= 1;
    for ($i = 0; $i < $counters; $i++) {
        if ((int)ephpm_kv_get("counter:$i") !== $i + 1 || !$ends(ephpm_kv_pttl("counter:$i") / 1000)) {
            $missing[] = "counter $i";
        }
    }
    for ($i = 0; $i < $counters / 10; $i++) {
        $left = ephpm_kv_pttl("session:{visitor$i}") / 1000;
        open_session("visitor$i", ['gc_maxlifetime' => (int)round($end - microtime(true))]);
        if (($_SESSION['cart'] ?? '') !== str_repeat("$i,", 150) || !$ends($left)) {
            $missing[] = "session $i";
        }
        session_abort();
    }
    for ($i = 0; $i < $counters / 100; $i++) {
        $said = limit($i, 3600);
        if ($said['allowed'] || $i % 3 === 0 && !$ends($said['retry_after'])) {
            $missing[] = "limit $i";
        }
    }
    return array_slice($missing, 0, 5);
}

/** Writes so many small values, large values, locks and deleted keys. The large values and the locks end at $end. */
function fill_values(int $count, int $end): bool
{
    for ($i = 0, $done = true; $i < $count; $i++) {
        $left = (int)round($end - microtime(true));
        $done = $done && ephpm_kv_set("small:$i", "value $i") && ephpm_kv_set("large:$i", str_repeat("$i,", 10_000), $left)
            && ephpm_kv_setnx("lock:$i", "holder $i", $left) && ephpm_kv_set("deleted:$i", 'old') && ephpm_kv_del("deleted:$i");
    }
    return $done;
}

/** Names the first things of fill_values() that have changed, or whose end is more than a second off. */
function missing_values(int $count, int $end): array
{
    $missing = [];
    $ends = fn(string $key) => abs(microtime(true) + ephpm_kv_pttl($key) / 1000 - $end) <= 1;
    for ($i = 0; $i < $count; $i++) {
        array_push($missing, ...array_keys([
            "small $i" => ephpm_kv_get("small:$i") === "value $i" && ephpm_kv_pttl("small:$i") === -1,
            "large $i" => ephpm_kv_get("large:$i") === str_repeat("$i,", 10_000) && $ends("large:$i"),
            "lock $i" => !ephpm_kv_setnx("lock:$i", 'rival') && ephpm_kv_get("lock:$i") === "holder $i" && $ends("lock:$i"),
            "deleted $i" => ephpm_kv_get("deleted:$i") === null,
        ], false));
    }
    return array_slice($missing, 0, 5);
}

function limit(int $i, int $window): array
{
    return ephpm_ratelimit("client:$i", 1, $i % 3 === 0 ? $window : 3600, policy: ['fixed', 'sliding', 'gcra'][$i % 3]);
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
