<?php
// Measures how many hits of a limit wait for another process: allowance.php MODULE
// 2,000 clients send hits to random hosts at random times, for one window. The first sends three times its limit, and
// the n-th an n-th of that (Zipf). EPHPM_KV_BENCH_SECONDS is the window (60).

declare(strict_types=1);

const CLIENTS = 2_000;
const RULES = [['fixed', 60], ['allowance', 60], ['fixed', 300], ['allowance', 300]];

require __DIR__ . '/hosts.php';

/**
 * Sends this host's part of the hits of all rules.
 *
 * @return list<array{hits: int, waited: int, degraded: int, first: int}> by rule; `first`: allowed hits of the first client
 */
function send(int $host, int $hosts, int $begin, int $seconds): array
{
    mt_srand(1);
    $plan = [];
    foreach (RULES as $rule => [, $limit]) {
        for ($client = 1; $client <= CLIENTS; $client++) {
            for ($left = 3 * $limit / $client; $left > mt_rand() / mt_getrandmax(); $left--) {
                $at = $begin + mt_rand(0, $seconds * 980_000) * 1_000;
                mt_rand(0, $hosts - 1) === $host && $plan[] = [$at, $rule, $client];
            }
        }
    }
    sort($plan);
    $counts = array_fill(0, count(RULES), ['hits' => 0, 'waited' => 0, 'degraded' => 0, 'first' => 0]);
    $calls = remote_calls();
    foreach ($plan as [$at, $rule, $client]) {
        usleep(max(0, intdiv($at - hrtime(true), 1_000)));
        $said = ephpm_ratelimit("$rule:$client", RULES[$rule][1], $seconds, 1, RULES[$rule][0]);
        [$before, $calls] = [$calls, remote_calls()];
        $counts[$rule]['hits']++;
        $counts[$rule]['waited'] += $calls - $before;
        $counts[$rule]['degraded'] += (int)$said['degraded'];
        $counts[$rule]['first'] += (int)($client === 1 && $said['allowed']);
    }
    return $counts;
}

function remote_calls(): int
{
    return preg_match('/op="ratelimit",path="remote"} (\d+)/', ephpm_kv_metrics(), $found) ? (int)$found[1] : 0;
}

$seconds = (int)(getenv('EPHPM_KV_BENCH_SECONDS') ?: 60);
echo "| hosts | policy | limit | hits | that wait | degraded | allowed, of the first client |\n|---|---|---|---|---|---|---|\n";
foreach ([3, 10] as $count) {
    $hosts = start_cluster(['extension' => $argv[1], 'ephpm_kv.snapshot' => 'off'], $count);
    $begin = hrtime(true) + 1_000_000_000;
    array_walk($hosts, static fn(Host $host, int $at) => $host->begin("send($at, $count, $begin, $seconds)"));
    $results = array_map(static fn(Host $host): array => $host->result(), $hosts);
    foreach (RULES as $rule => [$policy, $limit]) {
        $sum = static fn(string $name): int => array_sum(array_column(array_column($results, $rule), $name));
        printf("| $count | $policy | $limit | %d | %.1f%% | %d | %d |\n", $sum('hits'), 100 * $sum('waited') / $sum('hits'), $sum('degraded'), $sum('first'));
    }
    array_map(static fn(Host $host) => $host->stop(), $hosts);
}
