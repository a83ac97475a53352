<?php
// Tests hosts of another platform beside hosts of the PHP that runs this script. Ends with "N passed, N failed".
// Usage: run.php OWN-MODULE OTHER-PHP OTHER-MODULE [WORD]    WORD selects tests by their name
//   OTHER_FPM   the php-fpm of the other PHP, which then serves its hosts

declare(strict_types=1);

require __DIR__ . '/../../php-tests/cluster.inc';
require __DIR__ . '/Server.php';

/** Makes the hosts of one test, and their files. */
final class Hosts
{
    /** @var list<Server> */
    private array $servers = [];
    public readonly string $folder;

    public function __construct()
    {
        $this->folder = sys_get_temp_dir() . '/ephpm_kv-platforms-' . bin2hex(random_bytes(6));
        mkdir($this->folder, 0700);
    }

    /** @param array<string, string|int> $settings */
    public function start(Build $build, array $settings, string $pool = ''): Server
    {
        // An emulated host is slow.
        $usual = ['memory' => '8M', 'log' => "$this->folder/log", 'timeout_ms' => 10_000, 'gossip_interval_ms' => 500, 'log_level' => 'info'];
        return $this->servers[] = new Server($build, $settings + $usual, $pool);
    }

    public function remove(): void
    {
        array_map(fn (Server $server) => $server->stop(), $this->servers);
        exec('rm -r ' . escapeshellarg($this->folder));
    }
}

/** @return array<string, string> */
function member(): array
{
    return ['bind' => '127.0.0.1:' . free_port(), 'role' => 'member', 'secret' => base64_encode(md5(__FILE__))];
}

function same(mixed $expected, mixed $found, string $what): void
{
    if ($expected !== $found) {
        throw new RuntimeException(sprintf('%s: %s, not %s', $what, var_export($found, true), var_export($expected, true)));
    }
}

/** Every byte value, because a `char` has no sign on arm64. The value is too long to be copied to every host. */
const BYTES = 'str_repeat(implode(array_map("chr", range(0, 255))), 40)';

function one_cluster(Hosts $hosts, Build $own, Build $other): void
{
    $first = $hosts->start($own, member());
    $first->ready(1);
    $servers = [$first, $hosts->start($other, member() + ['join' => $first->settings['bind']])];
    array_map(fn (Server $server) => $server->ready(2), array_reverse($servers));
    $keys = [];
    poll('both hosts name the same owners, and each has a key', function () use ($servers, &$keys): bool {
        $owners = 'array_map(fn ($n) => ephpm_kv_owner("\xe4$n"), range(0, 199))';
        $keys = array_flip($named = $servers[0]->value($owners));
        return $named === $servers[1]->value($owners) && count($keys) === 2 && !isset($keys['']);
    });
    foreach ($keys as $number) {
        $key = "{\\xe4$number}";
        foreach ($servers as $server) {
            $probe = "@ephpm_kv_append(\"$key:probe\", '.') && !ephpm_kv_degraded()";
            poll('the slot has arrived at its owner', fn () => $server->value($probe));
        }
        // The value of a call, which must not be degraded.
        $call = function (int $turn, string $call) use ($servers): mixed {
            [$value, $reason] = $servers[$turn % 2]->value("[$call, ephpm_kv_degraded_reason()]");
            same('', $reason, $call);
            return $value;
        };
        for ($turn = 0; $turn < 100; $turn++) {
            same(-3 * ($turn + 1), $call($turn, "ephpm_kv_incr(\"$key:count\", -3)"), 'the count');
            same($turn < 7, $call($turn, "ephpm_ratelimit(\"$key\", 7, 600)['allowed']"), "hit $turn");
        }
        foreach ([0, 1] as $turn) {
            same(true, $call($turn, "ephpm_kv_setnx(\"$key:$turn\", " . BYTES . ', 600)'), 'the first setnx');
            same(false, $call($turn + 1, "ephpm_kv_setnx(\"$key:$turn\", 'late', 600)"), 'the second setnx');
            same(true, $call($turn + 1, "ephpm_kv_get_fresh(\"$key:$turn\") === " . BYTES), 'the value');
            poll('the copy of the count', fn () => $call($turn, "ephpm_kv_get(\"$key:count\")") === '-300');
        }
    }
}

function snapshot(Hosts $hosts, Build $from, Build $to): void
{
    // The scripts of other tests must not attach to this server.
    $settings = ['snapshot' => "$hosts->folder/snapshot", 'socket' => 'off'];
    $writer = $hosts->start($from, $settings);
    $writer->value('[array_map(fn ($n) => ephpm_kv_incr("\xe4$n", $n * -0x1_0000_0001), range(1, 1000)),
        ephpm_kv_set("bytes", ' . BYTES . ', 600), ephpm_ratelimit("limit", 7, 600, 5)]');
    $writer->stop();
    $reader = $hosts->start($to, $settings);
    $counts = array_map(fn (int $n) => $n * -0x1_0000_0001 + 1, range(1, 1000));
    same(true, $counts === $reader->value('array_map(fn ($n) => ephpm_kv_incr("\xe4$n"), range(1, 1000))'), 'the counts');
    same(true, $reader->value('ephpm_kv_get("bytes") === ' . BYTES), 'the value');
    same(true, in_array($reader->value('ephpm_kv_ttl("bytes")'), range(400, 600)), 'its TTL');
    same(1, $reader->value('ephpm_ratelimit("limit", 7, 600)["remaining"]'), 'the limit');
}

function node_is_replaced(Hosts $hosts, Build $build, int $signal): void
{
    $server = $hosts->start($build, member());
    $node = $server->ready(1);
    same(5, $server->value('ephpm_kv_incr("count", 5)'), 'the count');
    same(true, $server->value("ephpm_kv_info()['node_pid'] === $node"), 'the node');
    exec("kill -$signal $node");
    poll('another node', fn () => $server->ready(1) !== $node);
    poll('an exact count', fn () => $server->value('[ephpm_kv_incr("count", 0), ephpm_kv_degraded()]') === [5, false]);
}

/** Scripts attach to a server's host, and are killed while they write: sooner or later one of them has a shard's lock. */
function scripts_are_killed(Hosts $hosts, Build $build): void
{
    $server = $hosts->start($build, member());
    $server->ready(1);
    $code = 'echo ephpm_kv_incr("scripts"), "\n"; for ($value = str_repeat("x", 100_000);;) ephpm_kv_set("value", $value);';
    $scripts = 0;
    poll('a lock is recovered', function () use ($server, $code, &$scripts): bool {
        $script = proc_open([...$server->build->command($server->settings), '-r', $code], [1 => ['pipe', 'w']], $pipes);
        try {
            same(++$scripts . "\n", fgets($pipes[1]), 'the count of a script');
            poll('the script writes', fn () => $server->value('ephpm_kv_ttl("value")') === -1);
        } finally {
            proc_terminate($script, SIGKILL);
            proc_close($script);
        }
        same(1, $server->value('ephpm_kv_del("value")'), 'a write after the kill');
        return (bool) preg_match('/^ephpm_kv_lock_recoveries_total [1-9]/m', $server->value('ephpm_kv_metrics()'));
    });
}

/** One visitor goes back and forth between two hosts that are in a switch of their sessions. */
function sessions_are_shared(Hosts $hosts, Build $own, Build $other): void
{
    $sessions = ['session.save_handler' => 'ephpm_kv+files', 'session.save_path' => $hosts->folder];
    $first = $hosts->start($own, member() + $sessions);
    $first->ready(1);
    $servers = [$first, $hosts->start($other, member() + $sessions + ['join' => $first->settings['bind']])];
    array_map(fn (Server $server) => $server->ready(2), array_reverse($servers));
    $visit = '[session_id("%s"), session_start(), [session_id(), $_SESSION["n"] = ($_SESSION["n"] ?? 0) + 1], session_commit()][2]';
    for ($id = '', $turn = 1; $turn <= 10; $turn++) {
        [$id, $visits] = $servers[$turn % 2]->value(sprintf($visit, $id));
        same($turn, $visits, 'the visits');
    }
    same('n|i:10;', file_get_contents("$hosts->folder/sess_$id"), 'the old store');
}

function limits_outlast_a_reload(Hosts $hosts, Build $build): void
{
    $pool = '';
    foreach (['limit' => 3, 'window' => 3600, 'count_status' => 401, 'exclude' => '127.0.0.1'] as $name => $value) {
        $pool .= "php_admin_value[ephpm_ratelimit.$name] = $value\n";
    }
    $server = $hosts->start($build, member(), $pool);
    $server->ready(1);
    $status = fn (int $code): int
        => preg_match('/^Status: (\d+)/m', $server->response("http_response_code($code)", '192.0.2.1'), $found) ? (int) $found[1] : 200;
    same([404, 404, 401, 401], array_map($status, [404, 404, 401, 401]), 'the first answers');
    same(5, $server->value('ephpm_kv_incr("count", 5)'), 'the count');
    $server->reload();
    $server->ready(1);
    same([401, 429], array_map($status, [401, 401]), 'the answers after the reload');
    same(6, $server->value('ephpm_kv_incr("count")'), 'the count after the reload');
}

[$own, $other] = [new Build(PHP_BINARY, $argv[1]), new Build($argv[2], $argv[3], getenv('OTHER_FPM') ?: null)];
$tests = [
    'two hosts form one cluster' => fn (Hosts $hosts) => one_cluster($hosts, $own, $other),
    'a snapshot moves there' => fn (Hosts $hosts) => snapshot($hosts, $own, $other),
    'a snapshot moves back' => fn (Hosts $hosts) => snapshot($hosts, $other, $own),
    'a node that has ended is replaced' => fn (Hosts $hosts) => node_is_replaced($hosts, $other, SIGTERM),
    'a killed node is replaced' => fn (Hosts $hosts) => node_is_replaced($hosts, $other, SIGKILL),
    'scripts attach, and the lock of a killed one is recovered' => fn (Hosts $hosts) => scripts_are_killed($hosts, $other),
];
if ($other->fpm !== null) {
    $tests['two hosts share their sessions'] = fn (Hosts $hosts) => sessions_are_shared($hosts, $own, $other);
    $tests["a pool's limit and the keys outlast a reload"] = fn (Hosts $hosts) => limits_outlast_a_reload($hosts, $other);
}
$tests = array_filter($tests, fn (string $name) => str_contains($name, $argv[4] ?? ''), ARRAY_FILTER_USE_KEY);
$failed = 0;
foreach ($tests as $name => $test) {
    $hosts = new Hosts();
    try {
        $test($hosts);
        echo "ok      $name\n";
    } catch (RuntimeException $error) {
        echo "FAILED  $name: {$error->getMessage()}\n", @file_get_contents("$hosts->folder/log");
        $failed++;
    } finally {
        $hosts->remove();
    }
}
echo count($tests) - $failed, " passed, $failed failed\n";
exit($failed === 0 && $tests !== [] ? 0 : 1);
