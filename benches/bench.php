<?php
// Compares hot loops with APCu and Redis in interleaved rounds (A B A B ...). Usage: php -n benches/bench.php MODULE
// Prints a table and writes target/bench/report.md. EPHPM_KV_BENCH_ROUNDS (7) sets the number of rounds.
// The calls are compared with Redis 8 if `make bench` could install it. page.php measures a whole page.

declare(strict_types=1);

require __DIR__ . '/support.php';
require __DIR__ . '/rows.php';
require __DIR__ . '/report.php';
require __DIR__ . '/memory-rows.php';

$module = module_argument($argv, 'bench');
$rounds = (int)(getenv('EPHPM_KV_BENCH_ROUNDS') ?: 7);
$report = new Report($rounds);

/** A measurement in a process with a peer's extension. */
$peer = static function (array $extensions, string ...$arguments): array {
    $settings = ['extension' => extension_files(...$extensions), 'apc.enable_cli' => 1, 'apc.shm_size' => '64M'];
    return numbers([...php($settings), __DIR__ . '/work.php', ...$arguments]);
};
$apcu = static fn(string ...$arguments): array => $peer(['apcu'], ...$arguments);

$peers = new Servers();
[$redis] = start_redis($peers, newer_redis_programs()['Redis 8'] ?? 'redis-server');
$tcp = static fn(string ...$more): array => $peer(['igbinary', 'redis'], 'op=redis', "port=$redis", ...$more);

// One host, against APCu.
$alone = static fn(string ...$arguments): array
    => numbers([...php(['extension' => $module, 'ephpm_kv.socket' => 'off']), __DIR__ . '/work.php', ...$arguments]);
$rate = static fn(Closure $of, string $op, string ...$more): float => $of("op=$op", 'measure=rate', ...$more)[0];
$report->measure('One host', [
    new Row('increment, one key / apcu_inc', 'ns', static fn() => [$alone('op=incr')[0], $apcu('op=apcu_inc')[0]], 0.9, 0.6),
    new Row('increment, 10,000 keys / apcu_inc', 'ns', static fn() => [
        $alone('op=incr', 'keys=10000')[0], $apcu('op=apcu_inc', 'keys=10000')[0],
    ], 0.9, 0.7),
    new Row('get of a string / apcu_fetch', 'ns', static fn() => [$alone('op=get')[0], $apcu('op=apcu_fetch')[0]], 0.9, 0.6),
    new Row("increments of 2 processes, one key / APCu's", '/s', static fn() => [
        $rate($alone, 'incr', 'processes=2'), $rate($apcu, 'apcu_inc', 'processes=2'),
    ], 1.2, 2, true),
]);

// Two hosts, with a secret, against Redis, and against APCu and a single host with keys of the first one.
$servers = new Servers();
$two = new Cluster($servers, $module, 2);
$others = ['op=incr', 'where=others', 'keys=16', 'measure=p50', 'calls=10000'];
$in16 = ['measure=rate', 'processes=16'];
$report->measure('Two hosts, sealed', [
    new Row('own increment, one key / apcu_inc', 'ns', static fn() => [
        $two->work('op=incr', 'where=mine')[0], $apcu('op=apcu_inc')[0],
    ], 0.9, 0.7),
    new Row('own increment, one key / on a single host', 'ns', static fn() => [
        $two->work('op=incr', 'where=mine')[0], $alone('op=incr')[0],
    ]),
    new Row('ephpm_kv_incr_async, remote key / own increment', 'ns', static fn() => [
        $two->work('op=async', 'where=others', 'calls=1000000')[0], $two->work('op=incr', 'where=mine', 'calls=1000000')[0],
    ], 1.2),
    new Row('remote increment p50 / phpredis INCR over TCP', 'us', static fn() => [
        $two->work(...$others)[0] / 1e3, $tcp('keys=16', 'measure=p50', 'calls=10000')[0] / 1e3,
    ], 2.0, 1.0),
    new Row("16 processes, one remote key / Redis's", '/s', static fn() => [
        $two->work('op=incr', 'where=others', ...$in16)[0], $tcp(...$in16)[0],
    ], 1.5, 3, true),
    new Row('over the limit elsewhere / phpredis INCR over TCP', 'us', static fn() => [
        $two->work('op=limit', 'where=others')[0] / 1e3, $tcp('measure=p50', 'calls=10000')[0] / 1e3,
    ], 0.05, 0.02),
]);
$delay = Row::shared(static function () use ($two): array {
    $sender = new Servers();
    $sender->start([...php($two->hosts[0]), __DIR__ . '/work.php', 'op=send', 'members=2']);
    $delays = numbers([...php($two->hosts[1]), __DIR__ . '/work.php', 'op=receive', 'members=2']);
    $sender->end();
    return $delays;
});
$report->measure('Until the owner has the amount', [
    new Row('ephpm_kv_incr_async, p50 / ephpm_kv.replicate_ms', 'ms', static fn() => [$delay(0), 10.0], 0.7),
    new Row('ephpm_kv_incr_async, p99 / ephpm_kv.replicate_ms', 'ms', static fn() => [$delay(1), 10.0], 1.2),
], min($rounds, 3));
$servers->end();

// A new cluster, because a node scans its keys.
$idle = (new Cluster($servers, $module, 2))->nodes()[0];
$report->measure('A node without work', [
    new Row('processor time of an idle node, % of a core', '%', static fn() => [idle($idle, 5), 1.0], 1.0, 0.2),
]);
$servers->end();

$filled = Row::shared(static fn(): array => $alone('op=full'));
$full = static fn(int $figure): Closure => static fn(): array => [$filled($figure) / 1e3, 1.0];
$report->measure('64M, full of small counters', [
    new Row('full memory: increment of an old counter', 'us', $full(0), 3, 0.6),
    new Row('full memory: a refused counter', 'us', $full(1), 10, 3),
    new Row('full memory: a new value', 'us', $full(2), 10, 3),
], min($rounds, 3));

measure_memory($report, $module);

// The cost of loading the module.
// The dirty pages of a newly built module would count as private memory.
fsync(fopen($module, 'r+'));
$with = ['extension' => $module];
$started = static fn(array $settings): float => median(array_map(static fn() => wall([...php($settings), '-r', '']), range(1, 10)));
$memory = static fn(array $settings): float => numbers([...php($settings), __DIR__ . '/work.php', 'op=memory'])[0] / 1024;
$report->measure('The module', [
    new Row("php -n -r '' takes longer by, ms", 'ms', static fn() => [$started($with) - $started([]), 1.0], 2, 0.5),
    new Row('a process has more memory of its own, MiB', 'MiB', static fn() => [$memory($with) - $memory([]), 1.0], 2, 1),
]);
$report->write(dirname(__DIR__) . '/target/bench');
