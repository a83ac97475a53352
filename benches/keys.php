<?php
// Measures lists and deletes by prefix, with a million keys on three hosts: keys.php MODULE

declare(strict_types=1);

require __DIR__ . '/hosts.php';

const KEYS = 1_000_000;

/** Creates the keys that this host owns. A tenth have the prefix `k0:`. */
function fill(int $count): void
{
    for ($me = ephpm_kv_info()['node_id'], $i = 0; $i < $count; $i++) {
        ephpm_kv_owner($key = 'k' . $i % 10 . ":$i") === $me && ephpm_kv_incr($key);
    }
}

function lists(string $pattern): string
{
    for ($pages = [], $round = 0; $round < 5; $round++) {
        [$cursor, $found] = ['0', 0];
        do {
            $begun = hrtime(true);
            [$cursor, $keys] = ephpm_kv_scan($cursor, $pattern);
            $pages[] = (hrtime(true) - $begun) / 1e6;
            $found += count($keys);
        } while ($cursor !== '0');
    }
    $whole = array_map(static fn(): float => seconds(fn() => ephpm_kv_keys($pattern)), range(1, 5));
    return sprintf('%d keys in %.0f ms; a page %.2f ms, at most %.1f', $found, quantile($whole, 0.5) * 1e3, quantile($pages, 0.5), max($pages));
}

function list_for(int $seconds): void
{
    for ($until = microtime(true) + $seconds; microtime(true) < $until;) {
        ephpm_kv_keys('k0:*');
    }
}

/** The 99th percentile of increments of any host's keys, in microseconds. */
function increments(int $seconds): float
{
    for ($times = [], $until = microtime(true) + $seconds; microtime(true) < $until; $times[] = hrtime(true) - $begun) {
        [$key, $begun] = ['k1:' . mt_rand(1, 9999) . '1', hrtime(true)];
        ephpm_kv_incr($key);
    }
    return quantile($times, 0.99) / 1e3;
}

foreach (['every host has all keys' => [], 'each host has a part' => ['ephpm_kv.copy_all_max' => 1, 'ephpm_kv.replicas' => 1]] as $title => $settings) {
    $hosts = start_cluster($settings + ['extension' => $argv[1], 'ephpm_kv.memory' => '512M']);
    $all = static fn(string $code): array => array_map(static fn(Host $host): mixed => $host->eval($code), $hosts);
    $all('fill(' . KEYS . ')');
    await($hosts, 'ephpm_kv_count_prefix("") === ' . KEYS);

    echo "$title\n";
    foreach (['k0:*', 'none:*', '*none*', '*'] as $pattern) {
        echo "  $pattern: ", $hosts[0]->eval("lists('$pattern')"), "\n";
    }
    for ($quiet = $busy = []; count($busy) < 5; $hosts[0]->result()) {
        $quiet[] = $hosts[1]->eval('increments(1)');
        $hosts[0]->begin('list_for(1)');
        $busy[] = $hosts[1]->eval('increments(1)');
    }
    [$quiet, $busy] = [quantile($quiet, 0.5), quantile($busy, 0.5)];
    printf("  p99 of increments: %.0f us, %.0f us during lists (%.2f)\n", $quiet, $busy, $busy / $quiet);
    $took = seconds(fn() => print '  deleted ' . $hosts[0]->eval('ephpm_kv_del_prefix("k0:")'));
    printf(" in %.2f s; left on the hosts: %s\n", $took, implode(', ', $all('ephpm_kv_count_prefix("k0:", true)')));
    $hosts[0]->eval('ephpm_kv_flush_all()');
    array_map(static fn(Host $host) => $host->stop(), $hosts);
}
