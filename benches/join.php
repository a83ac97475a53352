<?php
// Measures a join: join.php MODULE COUNTERS...
// Two members have the counters, and one of them increments 2,000 a second. A third member joins, and then a client.

declare(strict_types=1);

require __DIR__ . '/hosts.php';

function fill(int $count): void
{
    for ($i = 0; $i < $count; $i++) {
        ephpm_kv_incr("counter:$i");
    }
}

/** Increments until the next line arrives. Returns the calls, the degraded ones, and the longest in milliseconds. */
function traffic(int $count): array
{
    [$calls, $degraded, $longest] = [0, 0, 0];
    for ($none = null; ($input = [STDIN]) && !stream_select($input, $none, $none, 0, 500); $calls++) {
        $begun = hrtime(true);
        ephpm_kv_incr('counter:' . mt_rand(0, $count - 1));
        $longest = max($longest, hrtime(true) - $begun);
        $degraded += (int)ephpm_kv_degraded();
    }
    return [$calls, $degraded, $longest / 1e6];
}

/**
 * @param list<Host> $hosts
 * @return list<float> the processor time of their nodes, in seconds
 */
function work(array $hosts): array
{
    return array_map(static fn(int $pid): float => processor_time($pid) / 1e9, array_column($hosts, 'node'));
}

/**
 * Waits until each node uses less than 20% of a processor. Anti-entropy, the sweep and the traffic take their part.
 *
 * @param list<Host> $hosts
 */
function until_calm(array $hosts): void
{
    $until = time() + 300;
    do {
        $before = work($hosts);
        usleep(500_000);
        $most = max(array_map(static fn(float $now, float $then): float => $now - $then, work($hosts), $before));
    } while ($most > 0.1 && time() < $until);
}

foreach (array_map(intval(...), array_slice($argv, 2)) as $count) {
    $seed = '127.0.0.1:' . free_port();
    $start = static function (string $role, ?string $bind = null) use ($argv, $count, $seed): Host {
        $host = new Host([
            'extension' => $argv[1], 'memory_limit' => -1, 'ephpm_kv.memory' => max(64 << 20, 300 * $count), 'ephpm_kv.role' => $role,
            'ephpm_kv.bind' => $bind ?? '127.0.0.1:' . free_port(), 'ephpm_kv.join' => $seed, 'ephpm_kv.join_wait_ms' => 0,
            'ephpm_kv.runtime' => 'process', 'ephpm_kv.snapshot' => 'off', 'ephpm_kv.leave_timeout_ms' => 100,
            'ephpm_kv.log_level' => getenv('EPHPM_KV_BENCH_LOG') ?: 'error',
        ]);
        await([$host], 'ephpm_kv_info()["node_pid"]');
        $host->node = $host->eval('ephpm_kv_info()["node_pid"]');
        return $host;
    };
    $hosts = [$start('member', $seed)];
    $hosts[0]->eval("[ready(), fill($count)]");
    $hosts[] = $start('member');
    $hosts[1]->eval('ready()');
    until_calm($hosts);
    foreach (['member', 'client'] as $role) {
        $before = work($hosts);
        $hosts[0]->begin("traffic($count)");
        $ready = seconds(static function () use (&$hosts, $start, $role): void {
            $hosts[] = $start($role);
            end($hosts)->eval('ready()');
        });
        $calm = $ready + seconds(static fn() => until_calm($hosts));
        $after = work($hosts);
        $hosts[0]->begin('1');
        [[$calls, $degraded, $longest]] = [$hosts[0]->result(), $hosts[0]->result()];
        $own = array_pop($after);
        printf("%d counters, a %s: ready after %.1f s, calm after %.1f s; ", $count, $role, $ready, $calm);
        printf("processor time %.1f s, and %.1f s of the other nodes; ", $own, array_sum($after) - array_sum($before));
        printf("%d of %d calls degraded, the longest %.0f ms\n", $degraded, $calls, $longest);
    }
    array_map(static fn(Host $host) => $host->stop(), array_reverse($hosts));
}
