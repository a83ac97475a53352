<?php
// The rows about memory: hit rates and density of a full cache, writes to a full cluster, and the size of a counter.

declare(strict_types=1);

/** Two rows write to the cluster with room in each round. All their values must fit into 64M. */
const WRITE_ROUNDS = 5;
const WRITES_PER_ROUND = 1_200;
const WRITE_BYTES = 3_000;

function measure_memory(Report $report, string $module): void
{
    measure_hit_rates($report, $module);
    measure_full_writes($report, $module, 64);
    measure_full_writes($report, $module, 640);
    measure_counter_bytes($report, $module);
}

/**
 * Runs zipf.php for all workloads at once, because a run mostly sleeps.
 *
 * @param array<string, string> $programs the Redis servers by name
 * @param array<string, array{int, string}> $workloads megabytes and value size, by title
 * @return array<string, array<string, array{float, float}>> hit rate and share of the memory, by title and cache
 */
function run_zipf(string $module, array $programs, array $workloads): array
{
    $servers = new Servers();
    $phpredis = extension_files('igbinary', 'redis');
    $runs = [];
    foreach ($workloads as $title => [$megabytes, $size]) {
        $bytes = (string)($megabytes << 20);
        $start = static fn(string $program): int => start_redis($servers, $program, '--maxmemory', $bytes, '--maxmemory-policy', 'allkeys-lru')[0];
        $settings = ['extension' => [$module, ...$phpredis], 'ephpm_kv.socket' => 'off', 'ephpm_kv.memory' => "{$megabytes}M"];
        $settings += ['ephpm_kv.log_level' => 'error', 'memory_limit' => -1];
        $runs[$title] = numbers_later([...php($settings), __DIR__ . '/zipf.php', $bytes, $size, ...array_map($start, array_values($programs))]);
    }
    $caches = ['ours', ...array_keys($programs), 'exact LRU'];
    $figures = array_map(static fn(Closure $run): array => array_combine($caches, array_chunk($run(), 2)), $runs);
    $servers->end();
    return $figures;
}

function measure_hit_rates(Report $report, string $module): void
{
    $programs = ['Redis' => 'redis-server'] + newer_redis_programs();
    $workloads = [];
    foreach ([16, 64] as $megabytes) {
        foreach (['mixed' => 'mixed', '1,100 B' => '1100', '3,000 B' => '3000'] as $name => $size) {
            $workloads["{$megabytes}M, $name"] = [$megabytes, $size];
        }
    }
    $figures = null;
    $of = static function (string $title, string $cache) use (&$figures, $module, $programs, $workloads): array {
        return ($figures ??= run_zipf($module, $programs, $workloads))[$title][$cache];
    };
    [$hits, $shares] = [[], []];
    foreach ($workloads as $title => [, $size]) {
        $pair = static fn(string $cache, int $figure): Closure => static fn(): array => [$of($title, 'ours')[$figure], $of($title, $cache)[$figure]];
        foreach (array_keys($programs) as $name) {
            $hits[] = new Row("hit rate, $title / $name", '%', $pair($name, 0), 1, more: true);
            $shares[] = new Row("keys and values, $title / $name", '%', $pair($name, 1), more: true);
        }
        $hits[] = new Row("hit rate, $title / exact LRU of Redis' bytes", '%', $pair('exact LRU', 0), more: true);
        if ($size === 'mixed') {
            $shares[] = new Row("keys and values, $title / the memory", '%', static fn() => [$of($title, 'ours')[1], 100.0], 0.75, more: true);
        }
    }
    $report->measure('A Zipf cache with data of twice the memory, one run of a minute', $hits, 1);
    $report->measure('Share of the memory setting after that run', $shares, 1);
}

/** @return list<list<float>> the figures of a measurement that runs on all hosts at once */
function on_all_hosts(Cluster $cluster, string ...$arguments): array
{
    $members = 'members=' . count($cluster->hosts);
    $start = static fn(array $host): Closure => numbers_later([...php($host), __DIR__ . '/work.php', $members, ...$arguments]);
    return array_map(static fn(Closure $run): array => $run(), array_map($start, $cluster->hosts));
}

/** @return list<float> the number of cache values that each host has evicted */
function evictions(Cluster $cluster): array
{
    return array_column(on_all_hosts($cluster, 'op=usage'), 2);
}

/**
 * Writes on all hosts at once until each has evicted values, and then another tenth of the memory.
 *
 * @return float the number of refused or degraded writes
 */
function fill_cluster(Cluster $cluster, int $megabytes): float
{
    $calls = intdiv($megabytes << 20, 10 * WRITE_BYTES * count($cluster->hosts));
    for ($isFull = false, $failures = 0.0, $tenths = 0; !$isFull; $tenths++) {
        $tenths < 50 || throw new RuntimeException('a host does not evict');
        $isFull = min(evictions($cluster)) > 0;
        $failures += array_sum(array_column(on_all_hosts($cluster, 'op=write', 'where=mine', "calls=$calls", 'bytes=' . WRITE_BYTES), 1));
    }
    return $failures;
}

/** The processor time of a write in the caller and all nodes, in microseconds. */
function write_time(Cluster $cluster, string $where): float
{
    $nodes = 'servers=' . implode(',', $cluster->nodes());
    [$nanoseconds, $failures] = $cluster->work('op=write', "where=$where", 'calls=' . WRITES_PER_ROUND, 'bytes=' . WRITE_BYTES, $nodes);
    return $failures > 0 ? throw new RuntimeException('a measured write was refused or degraded') : $nanoseconds / 1e3;
}

function measure_full_writes(Report $report, string $module, int $megabytes): void
{
    $servers = new Servers();
    [$full, $withRoom, $fillFailures] = [null, null, 0.0];
    $start = static function () use (&$full, &$withRoom, &$fillFailures, $servers, $module, $megabytes): void {
        $settings = ['ephpm_kv.memory' => "{$megabytes}M", 'ephpm_kv.log_level' => 'error'];
        $withRoom ??= new Cluster($servers, $module, 3, settings: $settings);
        if ($full === null) {
            $fillFailures = fill_cluster($full = new Cluster($servers, $module, 3, settings: $settings), $megabytes);
        }
    };
    $times = static function (string $where) use (&$full, &$withRoom, $start): array {
        $start();
        $times = [write_time($full, $where), write_time($withRoom, $where)];
        max(evictions($withRoom)) > 0 && throw new RuntimeException('the cluster with room has evicted values');
        return $times;
    };
    $report->measure("Processor time of a write of 3,000 B in the caller and three nodes, {$megabytes}M", [
        new Row("write of any key, {$megabytes}M: full / with room", 'us', static fn() => $times('any'), 2),
        new Row("write of an own key, {$megabytes}M: full / with room", 'us', static fn() => $times('mine'), 2),
    ], WRITE_ROUNDS);
    $report->measure("Filling {$megabytes}M on three hosts at once", [
        new Row("writes that were refused or degraded, {$megabytes}M", '', static function () use (&$fillFailures, $start): array {
            $start();
            return [$fillFailures, 1.0];
        }),
    ], 1);
    $servers->end();
}

function measure_counter_bytes(Report $report, string $module): void
{
    $alone = static fn(): float => numbers([...php(['extension' => $module, 'ephpm_kv.socket' => 'off']), __DIR__ . '/work.php', 'op=bytes'])[0];
    $clustered = static function () use ($module): float {
        $servers = new Servers();
        $cluster = new Cluster($servers, $module, 3);
        on_all_hosts($cluster, 'op=count', 'calls=10000');
        $bytes = array_map(static fn(array $usage): float => $usage[1] / $usage[0], on_all_hosts($cluster, 'op=usage'));
        $servers->end();
        return max($bytes);
    };
    $report->measure('Memory of a counter with a key of 24 bytes', [
        new Row('bytes of a counter, one host', 'B', static fn() => [$alone(), 1.0], 96),
        new Row('bytes of a counter, on each of three hosts', 'B', static fn() => [$clustered(), 1.0], 96),
    ], 1);
}
