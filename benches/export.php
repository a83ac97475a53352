<?php

// Exports from five hosts, imports into three, and compares: export.php MODULE KEYS...

declare(strict_types=1);

namespace Ephpm\Kv\Benches\Export;

use Host;
use RuntimeException;

require __DIR__ . '/hosts.php';

/** @return array{string, string, int, ?string} key, value, TTL in seconds, and kind. One value in 100 is large */
function entry(int $number): array
{
    $hash = md5("$number");
    return match ($number % 10) {
        0 => ["page:$number", str_repeat($hash, $number % 100 === 0 ? 100 : 4), 7200, 'cache'],
        1 => [pack('aN', 'b', $number), md5($hash, true), 0, 'keep'],
        2 => ['session:{' . $hash . '}', "user|i:$number;", 14_400, null],
        3 => ["seen:$number", 'yes', 21_600, 'marker'],
        default => ["hits:$number", "$number", 0, 'counter'],
    };
}

/** Creates the keys that this host owns. */
function fill(int $count): void
{
    for ($me = ephpm_kv_info()['node_id'], $number = 0; $number < $count; $number++) {
        [$key, $value, $ttl, $kind] = entry($number);
        if (ephpm_kv_owner($key) === $me) {
            $kind === 'counter' ? ephpm_kv_incr($key, $number) : ephpm_kv_set($key, $value, $ttl, $kind);
        }
    }
}

/** How many keys a script on this host reads with another value or expiry. They were made between these Unix times. */
function wrong_keys(int $count, int $first, int $last): int
{
    for ($wrong = $number = 0; $number < $count; $number++) {
        [$key, $value, $ttl] = entry($number);
        $left = ephpm_kv_ttl($key);
        $made = time() + $left - $ttl;
        $isOnTime = $ttl === 0 ? $left === -1 : $made >= $first - 2 && $made <= $last + 2;
        $wrong += (int) (!$isOnTime || ephpm_kv_get($key) !== $value);
    }
    return $wrong;
}

/** A field of the status of a process, in MiB. */
function memory(int $pid, string $field): float
{
    $rest = (string) strstr((string) @file_get_contents("/proc/$pid/status"), "$field:");
    return (int) substr($rest, strlen($field) + 1) / 1024;
}

/**
 * Runs `ephpm-kv` on the first host.
 *
 * @param list<Host> $hosts
 * @return list<float> its seconds, its peak MiB, and the most MiB of a node outside its segment
 */
function command(string $module, array $hosts, string $command, string $file): array
{
    $nodes = array_map(static fn(Host $host): int => (int) $host->eval('ephpm_kv_info()["node_pid"]'), $hosts);
    /** @var list<string> $php */
    $php = php(['extension' => $module, 'ephpm_kv.bind' => $hosts[0]->eval('ini_get("ephpm_kv.bind")')]);
    [$begun, $peak, $ofNodes, $pipes] = [microtime(true), 0.0, 0.0, []];
    $process = proc_open([...$php, __DIR__ . '/../php/bin/ephpm-kv', $command, $file], [1 => ['pipe', 'w']], $pipes)
        ?: throw new RuntimeException('cannot start PHP');
    for ($status = proc_get_status($process); $status['running']; $status = proc_get_status($process)) {
        $peak = max($peak, memory($status['pid'], 'VmHWM'));
        $ofNodes = max($ofNodes, ...array_map(static fn(int $pid): float => memory($pid, 'RssAnon'), $nodes));
        usleep(10_000);
    }
    if ($status['exitcode'] !== 0) {
        array_map(fpassthru(...), $pipes);
        throw new RuntimeException("$command has failed");
    }
    return [microtime(true) - $begun, $peak, $ofNodes];
}

/** @param list<Host> $hosts */
function stop(array $hosts): void
{
    // Hosts that leave one by one would hand all keys over.
    foreach ($hosts as $host) {
        $host->begin('exit');
    }
    foreach ($hosts as $host) {
        $host->stop();
    }
}

/** @return list<float> the figures of the export, and then of the import */
function measure(string $module, int $count, string $file): array
{
    $settings = ['extension' => $module, 'ephpm_kv.memory' => (32 + intdiv($count, 1500)) . 'M'];
    $kinds = 'array_column(ephpm_kv_info()["memory"], "entries")';
    $hosts = start_cluster($settings, 5);
    $first = time();
    foreach ($hosts as $host) {
        $host->eval(__NAMESPACE__ . "\\fill($count)");
    }
    $last = time();
    await($hosts, "array_sum($kinds) === $count");
    $expected = (string) json_encode($hosts[0]->eval($kinds));
    $exported = command($module, $hosts, 'export', $file);
    stop($hosts);

    $hosts = start_cluster($settings, 3);
    $imported = command($module, $hosts, 'import', $file);
    await($hosts, "$kinds === $expected");
    foreach ($hosts as $host) {
        if ($host->eval(__NAMESPACE__ . "\\wrong_keys($count, $first, $last)") !== 0) {
            throw new RuntimeException('keys differ after the import');
        }
    }
    stop($hosts);
    return [...$exported, ...$imported];
}

$module = module_argument($argv, 'bench-export');
$file = (string) tempnam(sys_get_temp_dir(), 'export');
register_shutdown_function(static fn(): bool => unlink($file));
echo "| keys | file MiB | export s | its MiB | a node's MiB | import s | its MiB | a node's MiB |\n";
echo "|---|---|---|---|---|---|---|---|\n";
foreach (array_slice($argv, 2) as $count) {
    $figures = measure($module, (int) $count, $file);
    clearstatcache();
    $size = (int) filesize($file) / (1 << 20);
    printf("| %d | %.1f | %.2f | %.1f | %.1f | %.2f | %.1f | %.1f |\n", $count, $size, ...$figures);
}
echo "Each of the three hosts has every value and expiry, and as many keys of each kind.\n";
