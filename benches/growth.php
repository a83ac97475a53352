<?php
// Compares each cost at ten times the usual size with that at the usual size. Usage: php -n benches/growth.php MODULE
// A ratio of 1 means that time and memory grow as the work does. Writes target/bench/growth/report.md.

declare(strict_types=1);

require __DIR__ . '/support.php';
require __DIR__ . '/rows.php';
require __DIR__ . '/report.php';

$module = module_argument($argv, 'bench-growth');
$report = new Report((int)(getenv('EPHPM_KV_BENCH_ROUNDS') ?: 3));

$alone = static fn(int $megabytes, string ...$arguments): float => numbers([
    ...php(['extension' => $module, 'ephpm_kv.socket' => 'off', 'ephpm_kv.memory' => "{$megabytes}M", 'memory_limit' => -1]),
    __DIR__ . '/work.php', ...$arguments,
])[0];
$report->measure('10 million counters in 1280M / 1 million in 128M', [
    new Row('increment', 'ns', static fn() => [$alone(1280, 'op=incr', 'keys=10000000'), $alone(128, 'op=incr', 'keys=1000000')], 1.5),
    new Row('bytes of a counter', 'B', static fn() => [$alone(1280, 'op=bytes', 'calls=10000000'), $alone(128, 'op=bytes', 'calls=1000000')], 1.05),
], 1);

$perKiB = static fn(string $op): Closure => static fn(): array => array_map(
    static fn(int $kib): float => $alone(64, "op=$op", 'bytes=' . ($kib << 10), 'calls=2000') / $kib,
    [1024, 102],
);
$report->measure('Values of 1 MiB / of 102 KiB, for each KiB', [new Row('set', 'ns', $perKiB('set'), 1.5), new Row('get', 'ns', $perKiB('get'), 1.5)]);

$servers = new Servers();
$two = new Cluster($servers, $module, 2);
$rates = static fn(string ...$arguments): Closure => static fn(): array => array_map(
    static fn(int $count): float => $two->work('op=incr', 'measure=rate', "processes=$count", ...$arguments)[0],
    [128, 13],
);
$report->measure('128 processes / 13', [
    new Row('increments of own keys', '/s', $rates('where=mine', 'keys=1664', 'apart=1'), 0.67, more: true),
    new Row('increments of remote keys', '/s', $rates('where=others', 'keys=1664', 'apart=1'), 0.67, more: true),
    new Row('increments of one remote key', '/s', $rates('where=others'), 0.67, more: true),
]);
$servers->end();

// All nodes share the processors. So one cluster runs at a time, with slow timers, and a small machine gets fewer hosts.
$hosts = min(50, 13 * (int)`nproc`);
$timesThePeers = round(($hosts - 1) / 4, 1);
$figures = array_map(static function (int $count) use ($servers, $module): array {
    $cluster = new Cluster($servers, $module, $count, settings: ['ephpm_kv.gossip_interval_ms' => 1000, 'ephpm_kv.replicate_ms' => 100, 'ephpm_kv.log_level' => 'error']);
    $node = $cluster->nodes()[0];
    $idle = idle($node, 10);
    preg_match('/^RssAnon:\s+(\d+)/m', file_get_contents("/proc/$node/status"), $found);
    $figures = [
        $cluster->work('op=incr', 'where=mine')[0],
        $cluster->work('op=incr', 'where=others', 'keys=16', 'measure=p50', 'calls=10000')[0] / 1e3,
        $idle,
        $found[1] / 1024,
    ];
    $servers->end();
    return $figures;
}, [$hosts, 5]);
$report->measure("$hosts hosts on this machine / 5", [
    new Row('own increment', 'ns', static fn() => array_column($figures, 0), 1.5),
    new Row('remote increment p50', 'us', static fn() => array_column($figures, 1), 1.5),
    new Row("idle node, % of a core (it has $timesThePeers times the peers)", '%', static fn() => array_column($figures, 2), $timesThePeers),
    new Row("a node's own memory", 'MiB', static fn() => array_column($figures, 3), $timesThePeers),
], 1);
$report->write(dirname(__DIR__) . '/target/bench/growth');
