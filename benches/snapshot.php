<?php
// Measures snapshots: snapshot.php MODULE COUNTERS...

declare(strict_types=1);

require __DIR__ . '/hosts.php';

function fill(int $count): void
{
    for ($i = 0; $i < $count; $i++) {
        ephpm_kv_incr_ttl("counter:$i", 1, 3600);
    }
}

/** The 99th percentile of increments, and the private memory of process $pid, without and during a snapshot. */
function increments(int $count, string $file, int $pid): string
{
    [$times, $memory] = [[[], []], [0, 0]];
    $writes = static fn(): int => (int)file_exists("$file.tmp");
    for ($until = time() + 10 + intdiv($count, 500_000); time() < $until; usleep(1_000)) {
        for ($during = $writes(), $round = []; count($round) < 100; $round[] = hrtime(true) - $begun) {
            [$key, $begun] = ['counter:' . mt_rand(0, $count - 1), hrtime(true)];
            ephpm_kv_incr($key);
        }
        if ($during === $writes() && preg_match('/RssAnon:\s*(\d+)/', file_get_contents("/proc/$pid/status"), $match)) {
            array_push($times[$during], ...$round);
            $memory[$during] = max($memory[$during], $match[1] / 1024);
        }
    }
    [$quiet, $busy] = [quantile($times[0], 0.99) / 1e3, quantile($times[1], 0.99) / 1e3];
    return sprintf('p99 %.1f us, %.1f us while writing (%.2f); node memory %.1f and %.1f MiB', $quiet, $busy, $busy / $quiet, ...$memory);
}

foreach (array_map(intval(...), array_slice($argv, 2)) as $count) {
    $file = dirname(__DIR__) . '/target/bench/snapshot';
    is_file($file) && unlink($file);
    $script = ['extension' => $argv[1], 'memory_limit' => -1, 'ephpm_kv.memory' => 200 * $count, 'ephpm_kv.log_level' => 'error'];
    $script += ['ephpm_kv.cluster_id' => 'bench' . getmypid()];
    $server = $script + ['ephpm_kv.role' => 'member', 'ephpm_kv.snapshot' => $file, 'ephpm_kv.snapshot_interval' => 2];

    $host = new Host(['ephpm_kv.snapshot_interval' => 0] + $server);
    $filled = seconds(fn() => $host->eval("fill($count)"));
    $written = seconds($host->stop(...));
    clearstatcache();
    $host = new Host($server);
    $loaded = seconds(fn() => $host->eval('ephpm_kv_info()')['entries'] === $count || exit(1));
    printf("%d counters: %.0f MB; PHP creates them in %.2f s, ", $count, filesize($file) / 1e6, $filled);
    printf("a stop takes %.2f s (%.2f), a load %.2f s (%.2f)\n", $written, $written / $filled, $loaded, $loaded / $filled);
    $caller = new Host($script);
    echo '  own keys: ', $caller->eval("increments($count, '$file', {$host->eval('ephpm_kv_info()')['node_pid']})"), "\n";
    array_map(static fn(Host $one) => $one->stop(), [$caller, $host]);

    $address = '127.0.0.1:' . free_port();
    $host = new Host($server + ['ephpm_kv.bind' => $address]);
    printf("  in a cluster: ready after %.1f s\n", seconds(fn() => $host->eval('ready()')));
    $caller = new Host($script + ['ephpm_kv.bind' => '127.0.0.1:' . free_port(), 'ephpm_kv.join' => $address, 'ephpm_kv.runtime' => 'thread']);
    $caller->eval('ready()');
    echo '  remote keys: ', $caller->eval("increments($count, '$file', {$host->eval('ephpm_kv_info()')['node_pid']})"), "\n";
    array_map(static fn(Host $one) => $one->stop(), [$caller, $host]);
    unlink($file);
}
