<?php
// Measures how long 201 processes on three hosts take to wake after a write: wait.php MODULE WRITES

declare(strict_types=1);

const WAITERS_PER_HOST = 67;

require __DIR__ . '/hosts.php';

/** Forks the waiters. Each sends the time of every wake to a socket. */
function start_waiters(string $key, string $socket): void
{
    for ($started = 0; $started < WAITERS_PER_HOST; $started++) {
        if (pcntl_fork() === 0) {
            $out = stream_socket_client("unix://$socket");
            for ($seen = ephpm_kv_wait($key, 0, 0); isset($seen['value']); $seen = ephpm_kv_wait($key, $seen['version'], 20_000)) {
                fwrite($out, pack('qq', (int)$seen['value'], hrtime(true)));
            }
            pcntl_exec('/bin/true');
        }
    }
}

$hosts = start_cluster(['extension' => $argv[1], 'ephpm_kv.runtime' => 'process']);
$socket = sys_get_temp_dir() . '/ephpm_kv-wait-' . getmypid();
$server = stream_socket_server("unix://$socket", context: stream_context_create(['socket' => ['backlog' => 256]]));
foreach (['value' => 'ephpm_kv_set("value", "%d.")', 'counter' => 'ephpm_kv_incr("counter")'] as $key => $write) {
    $hosts[0]->eval("ephpm_kv_set('$key', '0')");
    array_map(static fn(Host $host) => $host->eval("start_waiters('$key', '$socket')"), $hosts);
    $waiters = array_map(static fn() => stream_socket_accept($server), range(1, 3 * WAITERS_PER_HOST));
    array_map(static fn($waiter) => fread($waiter, 16), $waiters);
    for ($times = [], $repeats = 0, $number = 1; $number <= $argv[2] / 2; $number++) {
        [$written] = $hosts[$number % 3]->eval(sprintf("[hrtime(true), $write]", $number));
        $last = 0;
        foreach ($waiters as $waiter) {
            while (($woke = unpack('qvalue/qat', fread($waiter, 16) ?: throw new RuntimeException('a waiter slept on')))['value'] < $number) {
                $repeats++;
            }
            $last = max($last, $woke['at']);
        }
        $times[] = ($last - $written) / 1e6;
    }
    printf("%s, %d writes: all awake after %.1f ms, p99 %.1f, at most %.1f; ", $key, count($times), quantile($times, 0.5), quantile($times, 0.99), max($times));
    echo "$repeats repeated values\n";
    $hosts[0]->eval("ephpm_kv_del('$key')");
}
unlink($socket);
array_map(static fn(Host $host) => $host->stop(), $hosts);
