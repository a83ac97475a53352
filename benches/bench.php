<?php
// Compares with APCu, Redis and Memcached in interleaved rounds (A B A B ...). Usage: php -n benches/bench.php MODULE
// Prints a table and writes target/bench/report.md. EPHPM_KV_BENCH_ROUNDS (7) sets the number of rounds.
// Redis 8 and Valkey 9 have rows if `make bench` could install them.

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
    $files = array_map(static fn(string $name): string => ini_get('extension_dir') . "/$name.so", $extensions);
    // The extension's dependencies may be compiled into PHP.
    $settings = ['extension' => array_filter($files, 'is_file'), 'apc.enable_cli' => 1, 'apc.shm_size' => '64M'];
    return numbers([...php($settings), __DIR__ . '/work.php', ...$arguments]);
};
$apcu = static fn(string ...$arguments): array => $peer(['apcu'], ...$arguments);

$peers = new Servers();
$folder = sys_get_temp_dir() . '/ephpm-kv-bench-' . getmypid();
mkdir($folder, 0700);
register_shutdown_function(static fn() => array_map('unlink', glob("$folder/*")) && rmdir($folder));
$redisServers = ['Redis' => start_redis($peers, 'redis-server', '--unixsocket', "$folder/redis")]
    + array_map(static fn(string $program): array => start_redis($peers, $program), newer_redis_programs());
$redis = $redisServers['Redis'][0];
$peers->start(['memcached', '-u', 'root', '-s', "$folder/memcached", '-a', '0777']);
$redisOver = static fn(string $port, string ...$more): array => $peer(['igbinary', 'redis'], 'op=redis', "port=$port", ...$more);
$tcp = static fn(string ...$more): array => $redisOver((string)$redis, ...$more);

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
    new Row('increments of 2 processes, keys apart / of 1', '/s', static fn() => [
        $rate($alone, 'incr', 'processes=2', 'keys=2', 'apart=1'), $rate($alone, 'incr'),
    ], 1.8, 1.95, true),
    new Row("increments of 2 processes, one key / APCu's", '/s', static fn() => [
        $rate($alone, 'incr', 'processes=2'), $rate($apcu, 'apcu_inc', 'processes=2'),
    ], 1.2, 2, true),
]);

// Two hosts, with a secret, against Redis and Memcached, and against APCu with keys of the first one.
$servers = new Servers();
$two = new Cluster($servers, $module, 2);
$plain = new Cluster($servers, $module, 2, false);
$others = ['op=incr', 'where=others', 'keys=16', 'measure=p50', 'calls=10000'];
$in16 = ['measure=rate', 'processes=16'];
$report->measure('Two hosts, sealed', [
    new Row('own increment, one key / apcu_inc', 'ns', static fn() => [
        $two->work('op=incr', 'where=mine')[0], $apcu('op=apcu_inc')[0],
    ], 0.9, 0.7),
    new Row('ephpm_kv_incr_async, remote key / own increment', 'ns', static fn() => [
        $two->work('op=async', 'where=others', 'calls=1000000')[0], $two->work('op=incr', 'where=mine', 'calls=1000000')[0],
    ], 1.2),
    ...array_map(static fn(int $keys): Row => new Row("ephpm_kv_incr_async, $keys remote keys / own increments", 'ns', static fn() => [
        $two->work('op=async', 'where=others', "keys=$keys", 'calls=1000000')[0], $two->work('op=incr', 'where=mine', "keys=$keys", 'calls=1000000')[0],
    ]), [500, 1000]),
    new Row('remote increment p50 / phpredis INCR over TCP', 'us', static fn() => [
        $two->work(...$others)[0] / 1e3, $tcp('keys=16', 'measure=p50', 'calls=10000')[0] / 1e3,
    ], 2.0, 1.0),
    new Row('the same, p99', 'us', static fn() => [
        $two->work(...$others)[1] / 1e3, $tcp('keys=16', 'measure=p50', 'calls=10000')[1] / 1e3,
    ]),
    new Row('remote increment p50 / phpredis over a Unix socket', 'us', static fn() => [
        $two->work(...$others)[0] / 1e3, $redisOver("$folder/redis", 'keys=16', 'measure=p50', 'calls=10000')[0] / 1e3,
    ]),
    new Row('remote increment p50 / Memcached over a Unix socket', 'us', static fn() => [
        $two->work(...$others)[0] / 1e3,
        $peer(['igbinary', 'msgpack', 'memcached'], 'op=memcached', "port=$folder/memcached", 'keys=16', 'measure=p50', 'calls=10000')[0] / 1e3,
    ]),
    new Row('remote increment p50, sealed / not', 'us', static fn() => [
        $two->work(...$others)[0] / 1e3, $plain->work(...$others)[0] / 1e3,
    ]),
    new Row("16 processes, remote keys / Redis's", '/s', static fn() => [
        $two->work('op=incr', 'where=others', 'keys=1600', 'apart=1', ...$in16)[0], $tcp('keys=1600', 'apart=1', ...$in16)[0],
    ], 1, 1.5, true),
    new Row("16 processes, one remote key / Redis's", '/s', static fn() => [
        $two->work('op=incr', 'where=others', ...$in16)[0], $tcp(...$in16)[0],
    ], 1.5, 3, true),
    new Row('over the limit elsewhere / phpredis INCR over TCP', 'us', static fn() => [
        $two->work('op=limit', 'where=others')[0] / 1e3, $tcp('measure=p50', 'calls=10000')[0] / 1e3,
    ], 0.05, 0.02),
    new Row('over the limit elsewhere / local increment', 'ns', static fn() => [
        $two->work('op=limit', 'where=others')[0], $two->work('op=incr', 'where=mine')[0],
    ], 1.5),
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
$nodes = $two->nodes();
$cpu = ['keys=16', 'measure=cpu', 'calls=20000'];
foreach ($redisServers as $name => [$port, $pid]) {
    $theirs = static fn(string ...$more): array => $redisOver((string)$port, ...$more);
    $used = Row::shared(static function () use ($two, $nodes, $theirs, $pid, $cpu): array {
        $times = [$two->work('op=incr', 'where=others', 'servers=' . implode(',', $nodes), ...$cpu), $theirs("servers=$pid", ...$cpu)];
        $both = static fn(Closure $part): array => array_map(static fn(array $parts): float => $part($parts) / 1e3, $times);
        return [$both(array_sum(...)), $both(static fn(array $parts): float => $parts[0]), $both(static fn(array $parts): float => $parts[1])];
    });
    $report->measure("Remote increments against $name", [
        new Row("processor time of a call, in all / $name", 'us', static fn() => $used(0), 1.25, 0.9),
        new Row("processor time in the caller / phpredis with $name", 'us', static fn() => $used(1)),
        new Row("processor time in both nodes / the $name server", 'us', static fn() => $used(2)),
        ...($port === $redis ? [] : [
            new Row("remote increment p50 / $name", 'us', static fn() => [
                $two->work(...$others)[0] / 1e3, $theirs('keys=16', 'measure=p50', 'calls=10000')[0] / 1e3,
            ]),
            new Row("16 processes, remote keys / $name", '/s', static fn() => [
                $two->work('op=incr', 'where=others', 'keys=1600', 'apart=1', ...$in16)[0], $theirs('keys=1600', 'apart=1', ...$in16)[0],
            ], more: true),
        ]),
    ]);
}
$servers->end();

// A new cluster, because a node scans its keys.
$idle = (new Cluster($servers, $module, 2))->nodes()[0];
$report->measure('A node without work', [
    new Row('processor time of an idle node, % of a core', '%', static fn() => [idle($idle, 5), 1.0], 1.0, 0.2),
]);
$servers->end();

// Three hosts, with keys of any owner.
$three = new Cluster($servers, $module, 3);
$report->measure('Three hosts, any keys', [
    new Row('increment, mean / phpredis INCR over TCP', 'us', static fn() => [
        $three->work('op=incr', 'keys=1000', 'calls=20000')[0] / 1e3, $tcp('keys=1000', 'calls=20000')[0] / 1e3,
    ], 1.3, 0.7),
]);
$servers->end();

// Throughput of one node's data plane, with both sides at full concurrency.
$owner = new Cluster($servers, $module, 1, false);
$owner->work('op=node');
$pipelined = [$owner->hosts[0]['ephpm_kv.bind'], $owner->hosts[0]['ephpm_kv.cluster_id']];
$through = static fn(int $combined): array => [
    numbers(['cargo', 'bench', '--quiet', '--profile', 'release', '--package', 'kv_benches', '--bench', 'dataplane', '--', ...$pipelined])[$combined], redis_benchmark($redis),
];
$report->measure('Through one connection', [
    new Row('increments, 16 at once of a key / redis-benchmark -P 16', '/s', static fn() => $through(1), 1.5, 4, true),
    new Row('the same, not combined', '/s', static fn() => $through(0), more: true),
], min($rounds, 3));
$servers->end();

// The same call in larger and larger clusters.
$clusters = array_map(static fn(int $count): Cluster => new Cluster($servers, $module, $count), [1, 2, 4, 8]);
$spread = static function (array $clusters, int $of, string ...$arguments): array {
    $took = array_map(static fn(Cluster $cluster): float => $cluster->work(...$arguments)[$of], $clusters);
    return [max($took) / 1e3, min($took) / 1e3];
};
$report->measure('1, 2, 4 and 8 hosts on this machine: slowest / fastest', [
    new Row('local increment', 'us', static fn() => $spread($clusters, 0, 'op=incr', 'where=mine'), 1.2),
    new Row('remote increment p50', 'us', static fn() => $spread(array_slice($clusters, 1), 0, ...$others), 1.4),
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

// Instruction counts are reproducible on machines with the same instruction set.
$counted = static fn(array $settings, string $op): float => instructions([...php($settings), __DIR__ . '/work.php', "op=$op"]);
// As under php-fpm. A script that could meet a server also reads the clock, to look for one now and then.
$apart = $with + ['ephpm_kv.socket' => 'off'];
$cache = ['extension' => ini_get('extension_dir') . '/apcu.so', 'apc.enable_cli' => 1];
$report->measure('Instructions of a call', [
    new Row('instructions of an increment / apcu_inc', '', static fn() => [$counted($apart, 'incr'), $counted($cache, 'apcu_inc')], 0.9, 0.7),
    new Row('instructions of a get / apcu_fetch', '', static fn() => [$counted($apart, 'get'), $counted($cache, 'apcu_fetch')]),
    new Row('instructions of ephpm_ratelimit / apcu_inc', '', static fn() => [$counted($apart, 'limit'), $counted($cache, 'apcu_inc')]),
], 1);
$report->write(dirname(__DIR__) . '/target/bench');
