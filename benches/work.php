<?php
// One measurement in a process of its own. Arguments are NAME=VALUE:
//   op         the operation, see below; "serve": runs a host until standard input closes; "node": its node's process;
//              "bytes": memory of a counter; "memory": private memory of this process, in KiB;
//              "full": fills memory with counters, then nanoseconds for an old one, a refused one and a new value
//              "send": keeps a remote counter at the current time; "receive": at its owner, the median and p99 delay in ms
//              "write": sets `calls` new keys, then nanoseconds of processor time for each, of this process and of `servers`,
//              and the number of refused or degraded calls
//              "count": the same with increments; "usage": the host's entries, used bytes and evicted cache values
//   measure    mean: nanoseconds per call; p50: their median and 99th percentile; rate: calls per second of all processes
//   keys       number of distinct keys (1)
//   where      owner of the keys: any (default), mine, others
//   members    of the cluster; waits until they are ready
//   processes  that call at once, for `rate` (1); apart=1: each with keys of its own
//   calls      how many (100000); for `rate` as many as fit into half a second
//   servers    process ids, with commas
//   bytes      of a value (25)
//   port       of the Redis server
// Prints one line of numbers.

declare(strict_types=1);

require __DIR__ . '/support.php';

pcntl_alarm(300);
parse_str(implode('&', array_slice($argv, 1)), $given);
$given += ['measure' => 'mean', 'keys' => 1, 'where' => 'any', 'members' => 1, 'processes' => 1, 'apart' => 0, 'calls' => 100_000, 'port' => ''];
$given += ['servers' => '', 'bytes' => 25];

/** The minimum number of names in a loop, which keeps the loop's overhead small. */
const TURN = 1_000;

/** Waits until the host's node is ready with the given number of members. */
function ready(int $members): void
{
    $until = hrtime(true) + max(60, 4 * $members) * 1_000_000_000;
    do {
        ephpm_kv_get('warm');
        $info = ephpm_kv_info();
        if ($info['state'] === 'ready' && count($info['members']) >= $members) {
            return;
        }
        // Many hosts that ask often would take the processors from their nodes.
        usleep(max(10_000, 400 * $members ** 2));
    } while (hrtime(true) < $until);
    fwrite(STDERR, "not ready: $info[state], $info[reason]\n");
    exit(1);
}

/** Returns distinct names of 24 bytes that any host, this host or another host owns. */
function names(int $count, string $where, string $prefix): array
{
    $me = $where === 'any' ? '' : ephpm_kv_info()['node_id'];
    for ($names = [], $i = 0; count($names) < $count; $i++) {
        $name = sprintf('%s:%0' . (23 - strlen($prefix)) . 'd', $prefix, $i);
        if ($where === 'any' || (ephpm_kv_owner($name) === $me) === ($where === 'mine')) {
            $names[] = $name;
        }
    }
    return $names;
}

/** A connection to Redis, made at its first use: children need their own. */
function redis(int $port): Redis
{
    static $redis;
    if (!$redis) {
        $redis = new Redis();
        $redis->connect('127.0.0.1', $port, 2.0);
    }
    return $redis;
}

// Each function makes one call per name.
[$port, $value] = [$given['port'], str_repeat('v', (int)$given['bytes'])];
$operations = [
    'nothing' => static function (array $names): void {
        foreach ($names as $name) {
        }
    },
    'incr' => static function (array $names): void {
        foreach ($names as $name) {
            ephpm_kv_incr($name);
        }
    },
    'async' => static function (array $names): void {
        foreach ($names as $name) {
            ephpm_kv_incr_async($name);
        }
    },
    'set' => static function (array $names) use ($value): void {
        foreach ($names as $name) {
            ephpm_kv_set($name, $value);
        }
    },
    'get' => static function (array $names): void {
        foreach ($names as $name) {
            ephpm_kv_get($name);
        }
    },
    'limit' => static function (array $names): void {
        foreach ($names as $name) {
            ephpm_ratelimit($name, 1, 3600);
        }
    },
    'apcu_inc' => static function (array $names): void {
        foreach ($names as $name) {
            apcu_inc($name);
        }
    },
    'apcu_fetch' => static function (array $names): void {
        foreach ($names as $name) {
            apcu_fetch($name);
        }
    },
    'redis' => static function (array $names) use ($port): void {
        $redis = redis((int)$port);
        foreach ($names as $name) {
            $redis->incr($name);
        }
    },
];

/** Wall time of a call, in nanoseconds. */
$took = static function (callable $call, array $names): int {
    $start = hrtime(true);
    $call($names);
    return hrtime(true) - $start;
};

$op = $given['op'];
if ($op === 'memory') {
    preg_match('/^Private_Dirty:\s+(\d+)/m', file_get_contents('/proc/self/smaps_rollup'), $found);
    exit("$found[1]\n");
}
if ($op === 'bytes') {
    $before = ephpm_kv_info()['memory_used'];
    for ($i = 0; $i < $given['calls']; $i++) {
        if (ephpm_kv_incr(sprintf('bytes:%018d', $i)) !== 1) {
            fwrite(STDERR, "counter $i was refused\n");
            exit(1);
        }
    }
    exit((ephpm_kv_info()['memory_used'] - $before) / $i . "\n");
}
if ($op === 'full') {
    error_reporting(0);
    $name = static fn(int $number): string => "c$number";
    for ($count = 0, $refused = 0; $refused < 5_000; $count++) {
        $refused = ephpm_kv_incr($name($count)) === false ? $refused + 1 : 0;
    }
    $some = static fn(int $from, int $to): array => array_map(static fn(): string => $name(mt_rand($from, $to)), range(1, 20_000));
    echo $took($operations['incr'], $some(0, intdiv($count * 9, 10))) / 20_000, ' ';
    echo $took($operations['incr'], $some($count, 9 * $count)) / 20_000, ' ';
    exit($took($operations['set'], $some($count, 9 * $count)) / 20_000 . "\n");
}
$ours = in_array($op, ['serve', 'incr', 'async', 'set', 'get', 'limit'], true);
$clustered = $ours && ini_get('ephpm_kv.bind') !== '' || in_array($op, ['node', 'send', 'receive', 'write', 'count', 'usage'], true);
if ($clustered) {
    ready((int)$given['members']);
}
if ($op === 'node') {
    exit(ephpm_kv_info()['node_pid'] . "\n");
}
if ($op === 'usage') {
    $info = ephpm_kv_info();
    exit("$info[entries] $info[memory_used] {$info['memory']['cache']['evictions']}\n");
}
if ($op === 'write' || $op === 'count') {
    $names = names((int)$given['calls'], $given['where'], dechex(getmypid()));
    $processes = [getmypid(), ...array_map(intval(...), array_filter(explode(',', $given['servers'])))];
    $used = static fn(): int => array_sum(array_map(processor_time(...), $processes));
    $before = $used();
    $failures = [];
    foreach ($names as $name) {
        $isStored = $op === 'write' ? ephpm_kv_set($name, $value, 3600) : ephpm_kv_incr($name);
        if (!$isStored || ephpm_kv_degraded()) {
            $failures[] = $isStored ? ephpm_kv_degraded_reason() : 'refused';
        }
    }
    foreach (array_count_values($failures) as $reason => $count) {
        fwrite(STDERR, "$op: $count of $given[calls] calls: $reason\n");
    }
    // The nodes still replicate and evict after the last call.
    usleep(100_000);
    exit(($used() - $before) / count($names) . ' ' . count($failures) . "\n");
}
if ($op === 'send') {
    for ([$name] = names(1, 'others', 'delay'), ephpm_kv_del($name), $last = 0; true; usleep(mt_rand(20_000, 30_000))) {
        $now = hrtime(true);
        ephpm_kv_incr_async($name, $now - $last);
        $last = $now;
    }
}
if ($op === 'receive') {
    for ([$name] = names(1, 'mine', 'delay'), $delays = [], $last = ephpm_kv_get($name); count($delays) < 100; usleep(100)) {
        if (($sent = ephpm_kv_get($name)) !== $last && ($last = $sent) !== null) {
            $delays[] = (hrtime(true) - $sent) / 1e6;
        }
    }
    exit(median($delays) . ' ' . quantile($delays, 0.99) . "\n");
}
if ($op === 'serve') {
    echo "ready\n";
    fgets(STDIN);
    exit;
}
$call = $operations[$op];
// Uses new keys each time, because the shares of earlier owners make a key slower.
$names = names((int)$given['keys'], $given['where'], dechex(getmypid()));
$turn = array_merge(...array_fill(0, intdiv(TURN - 1, count($names)) + 1, $names));
foreach ($op === 'get' || $op === 'apcu_fetch' ? $names : [] as $name) {
    $op === 'get' ? ephpm_kv_set($name, $value) : apcu_store($name, $value);
}
if ($op === 'limit') {
    // Repeats until the owner denies a hit.
    foreach ($names as $name) {
        while (ephpm_ratelimit($name, 1, 3600)['allowed']) {
        }
    }
}

switch ($given['measure']) {
    case 'mean':
        $call($turn);
        $rounds = max(1, intdiv((int)$given['calls'], count($turn)));
        $means = [];
        for ($i = 0; $i < $rounds; $i++) {
            // The loop's overhead is the same for every operation.
            $means[] = ($took($call, $turn) - $took($operations['nothing'], $turn)) / count($turn);
        }
        sort($means);
        echo $means[intdiv($rounds, 2)];
        break;
    case 'p50':
        $call(array_slice($turn, 0, 500));
        $each = [];
        for ($i = 0; $i < $given['calls']; $i++) {
            $each[] = $took($call, [$turn[$i % count($turn)]]);
        }
        sort($each);
        echo $each[intdiv(count($each), 2)], ' ', $each[(int)(count($each) * 0.99)];
        break;
    case 'rate':
        $count = (int)$given['processes'];
        $share = $given['apart'] ? array_chunk($names, intdiv(count($names), $count)) : array_fill(0, $count, $names);
        $pairs = [];
        for ($i = 0; $i < $count; $i++) {
            $pairs[] = $pair = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
            if (pcntl_fork() === 0) {
                $mine = array_merge(...array_fill(0, intdiv(99, count($share[$i])) + 1, $share[$i]));
                $call($mine);
                fwrite($pair[1], "ready\n");
                $start = (int)fgets($pair[1]);
                usleep(max(0, intdiv($start - hrtime(true), 1_000)));
                for ($done = 0; hrtime(true) < $start + 500_000_000; $done += count($mine)) {
                    $call($mine);
                }
                fwrite($pair[1], "$done\n");
                // Its exit would take the processor from those that still call.
                fgets($pair[1]);
                exit;
            }
        }
        $read = static fn(): array => array_map(static fn(array $pair): int => (int)fgets($pair[0]), $pairs);
        $tell = static fn(int $number): array => array_map(static fn(array $pair): int => fwrite($pair[0], "$number\n"), $pairs);
        $read();
        $tell($start = hrtime(true) + 50_000_000);
        echo array_sum($read()) / ((hrtime(true) - $start) / 1e9);
        $tell(0);
        while (pcntl_wait($status) > 0) {
        }
        break;
}
if ($ours && ephpm_kv_degraded()) {
    fwrite(STDERR, "$op: a call was degraded\n");
    exit(1);
}
echo "\n";
