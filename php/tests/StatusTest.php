<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Tools\Facts;
use Ephpm\Kv\Tools\Samples;
use PHPUnit\Framework\TestCase;

use function Ephpm\Kv\Tools\troubles;

/**
 * The status page and `ephpm-kv status` begin with what is wrong, in words. MemoryReportTest has the full memory.
 *
 * @group servers
 */
final class StatusTest extends TestCase
{
    public function testKilledHostsAreNamedUntilTheyAreBack(): void
    {
        $addresses = Server::freeAddresses(3);
        $start = static fn(int $number, string $name): Server => new Server([
            'bind' => $addresses[$number], 'join' => implode(',', $addresses), 'node_id' => $name, 'join_wait_ms' => 0,
        ]);
        [$web1, $web2] = [$start(0, 'web1'), $start(1, 'web2')];
        Server::awaitReady($web1, $web2);
        $this->assertSays($web1, "Warning: A host of ephpm_kv.join is missing No member is known as $addresses[2]");

        $web3 = $start(2, '<i>web3');
        Server::awaitReady($web1, $web2, $web3);
        $this->assertSays($web1, 'No trouble');

        $web3->kill();
        $this->assertSays($web1, "Warning: <i>web3 \($addresses[2]\) is gone: dead.* 2 of 3 members.*What to do: Start PHP there");
        $page = $web1->page();
        $this->assertStringContainsString('<title>&lt;i&gt;web3', $page);
        $this->assertDoesNotMatchRegularExpression('/<i>|card well/', $page);

        $web2->kill();
        $count = 'for ($i = 0; $i < 50; $i++) ephpm_kv_incr("hits:$i");';
        Server::await('/less than half/', static fn(): string => $web1->run('return ephpm_kv_info()["reason"];'));
        $web1->run($count);
        $this->assertSays($web1, 'Trouble: .*web2 .* are gone.*Trouble: No quorum on web1 .*ephpm-kv forget'
            . '.*Warning: \d+ degraded answers in the last minute on web1.*Warning: Undelivered increments for \d+ counters');
        $json = json_decode($web1->command('status', '--json')[1], true);
        $this->assertSame(['ready', 'trouble', 'No quorum on web1'], [$json['state'], $json['troubles'][1]['level'], $json['troubles'][1]['what']]);

        [$web2, $web3] = [$start(1, 'web2'), $start(2, '<i>web3')];
        Server::awaitReady($web1, $web2, $web3);
        $this->assertSays($web1, '(?!.*(gone|Trouble:))');

        $web3->kill();
        $this->assertSays($web1, '.*web3 .* is gone');
        $web3 = $start(2, 'web3-new');
        $this->assertSays($web1, '(?!.*(gone|Trouble:))');
    }

    public function testAHostAtANewAddressCanBeForgotten(): void
    {
        $addresses = Server::freeAddresses(3);
        $start = static fn(int $number, string $name): Server => new Server([
            'bind' => $addresses[$number], 'join' => "$addresses[0],$addresses[1]", 'node_id' => $name, 'join_wait_ms' => 0,
        ]);
        [$web1, $web2] = [$start(0, 'web1'), $start(1, 'web2')];
        Server::awaitReady($web1, $web2);
        $web1->kill();
        $web1 = $start(2, 'web1');
        $this->assertSays($web2, '.*Trouble: No quorum on web2 .*old one: web1.*nothing runs at the old address');
        $this->assertSame(0, $web2->command('forget', 'web1')[0]);
        Server::awaitReady($web1, $web2);
    }

    public function testAZoneWithAMajorityIsNamed(): void
    {
        $addresses = Server::freeAddresses(3);
        $start = static fn(int $number, string $zone): Server => new Server([
            'bind' => $addresses[$number], 'join' => implode(',', $addresses), 'node_id' => "web$number",
            'zone' => $zone, 'join_wait_ms' => 0,
        ]);
        $hosts = array_map($start, [0, 1, 2], ['east', '<i>west', '<i>west']);
        Server::awaitReady(...$hosts);
        $this->assertSays($hosts[0], 'Warning: The loss of zone <i>west would stop .* 2 of 3 members: web1 and web2');
        [$status, $text] = $hosts[0]->command('status');
        $this->assertSame(0, $status);
        $this->assertMatchesRegularExpression('/ZONE\nweb0 .* east\nweb1 .* <i>west\n/', $text);
        $this->assertMatchesRegularExpression('/"Zone"[^>]*>east</', $page = $hosts[0]->page());
        $this->assertStringNotContainsString('<i>', $page);
    }

    public function testAFailingSnapshotIsNamed(): void
    {
        mkdir($directory = sys_get_temp_dir() . '/' . uniqid('ephpm-kv-snapshot'));
        $quoted = escapeshellarg($directory);
        $server = new Server(['snapshot' => "$directory/file", 'snapshot_interval' => 1]);
        try {
            $this->assertSays($server, 'No trouble');
            // Permissions would not stop root. The node may write a file while the directory is removed.
            Server::await('/^replaced$/', static fn(): string => (string)exec("rm -rf $quoted && touch $quoted && echo replaced"));
            $server->run('ephpm_kv_incr("hits");');
            $this->assertSays($server, "Trouble: Snapshots fail on this host $directory/file: .*A restart can lose");
            $this->assertSays(new Server(['snapshot' => "$directory/other"]), 'Trouble: This host writes no snapshot');
        } finally {
            $server->kill();
            exec("rm -rf $quoted");
        }
    }

    public function testAHostWithAnotherSecretSaysSo(): void
    {
        $addresses = Server::freeAddresses(2);
        $settings = ['join' => implode(',', $addresses), 'join_wait_ms' => 0];
        $hosts = array_map(static fn(string $it): Server => new Server(['bind' => $it, 'secret' => md5($it)] + $settings), $addresses);
        $this->assertSays($hosts[0], 'Trouble: Secrets do not match.*Give all hosts the same secret');
    }

    public function testThePageAndTheCommandAreMadeFromTodaysSource(): void
    {
        $this->assertSame('', Process::php('-n', __DIR__ . '/../../scripts/bundle.php', '--check'));
    }

    /**
     * @dataProvider facts
     * @param array<string, mixed> $changes to the facts of a healthy cluster of web1 and web2
     */
    public function testFactsBecomeWords(array $changes, string ...$expected): void
    {
        $history = [['age' => 300.0, 'calls' => 0, 'degraded' => 0], ['age' => 60.0, 'calls' => 50, 'degraded' => 9], ['age' => 0.0, 'calls' => 1050, 'degraded' => 9]];
        $host = ['state' => 'ready', 'reason' => '', 'version' => '0.3.0', 'history' => $history];
        $member = ['live' => true, 'client' => false, 'owner_slots' => 8192];
        $facts = array_replace_recursive([
            'info' => [
                'node_id' => 'web1', 'state' => 'ready', 'reason' => '', 'clustered' => true, 'memory_used' => 10, 'memory_total' => 100,
                'members' => [['node_id' => 'web1', 'address' => '10.0.0.1:7400'] + $member, ['node_id' => 'web2', 'address' => '10.0.0.2:7400'] + $member],
                'snapshot' => '/file', 'snapshot_time' => time() - ($changes['snapshot_age'] ?? 0), 'snapshot_error' => '',
            ],
            'hosts' => [['node_id' => 'web1'] + $host, ['node_id' => 'web2'] + $host],
            'samples' => new Samples(''),
            'settings' => ['ephpm_kv.join' => '10.0.0.1, alias.example:7400', 'ephpm_kv.snapshot_interval' => '60'],
        ], array_diff_key($changes, ['snapshot_age' => 0]));
        $found = array_map(static fn(object $it): string => "$it->level: $it->what", troubles(new Facts(...$facts)));
        $this->assertSame($expected, $found);
    }

    public static function facts(): array
    {
        $web2 = static fn(string $state, string $reason): array => ['hosts' => [1 => compact('state', 'reason')]];
        $degraded = static fn(int $total): array => ['hosts' => [1 => ['history' => [2 => ['degraded' => $total]]]]];
        $metric = static fn(string $name, float $value): array => ['samples' => new Samples("ephpm_kv_$name $value")];
        $guest = ['node_id' => 'web2#7', 'address' => '10.0.0.2:41000', 'live' => false, 'client' => true, 'owner_slots' => 0];
        $stops = static fn(string $what): string => "warning: The loss of $what would stop the cluster";
        $failover = ['settings' => ['ephpm_kv.two_host_failover' => '1']];
        $client = ['info' => ['members' => [3 => ['client' => true]]]];
        return [
            'healthy' => [[]],
            'no zones' => [self::inZones(['', '', ''])],
            'three zones' => [self::inZones(['a', 'a', 'b', 'b', 'c'])],
            'one zone' => [self::inZones(['0', '0', '0']), $stops('zone 0')],
            'a majority in a zone' => [self::inZones(['a', 'b', 'b']), $stops('zone b')],
            'half with the lowest id' => [self::inZones(['a', 'b', 'c', 'a']), $stops('zone a')],
            'half without it' => [self::inZones(['a', 'b', 'c', 'c'])],
            'two hosts' => [self::inZones(['a', 'b']), $stops('zone a')],
            'two hosts that fail over' => [self::inZones(['a', 'b'], $failover)],
            'those in one zone' => [self::inZones(['a', 'a'], $failover), $stops('zone a')],
            'a client is no help' => [self::inZones(['a', 'b', 'b', 'c'], $client), $stops('zone b')],
            'a client needs no zone' => [self::inZones(['a', 'b', 'c', ''], $client)],
            'a member without a zone' => [self::inZones(['a', 'b', '']), 'warning: No zone is set on web3'],
            'a majority without one' => [
                self::inZones(['a', '', '']), 'warning: No zone is set on web2 and web3', $stops('the members without a zone'),
            ],
            'the zone of a silent host' => [
                self::inZones(['a', '', 'c'], $web2('unknown', 'it is silent')), 'trouble: web2 (10.0.0.2:7400) does not answer',
            ],
            'a full cluster' => [$web2('alone', 'the cluster is full with 240 hosts'), 'trouble: A full cluster refuses the node on web2'],
            'no witness' => [$metric('lost_total{reason="unwitnessed_slot"}', 9), 'earlier: 9 slots taken over without a witness'],
            'an ended guest' => [['info' => ['members' => [2 => $guest]]]],
            'a host that has left' => [['info' => ['members' => [2 => ['client' => false, 'left' => true] + $guest]]]],
            'dropped undos' => [$metric('dropped_total{what="undo"}', 2), 'earlier: 2 requests to undo a write dropped'],
            'a gone owner' => [['info' => ['members' => [1 => ['live' => false]]]], 'trouble: web2 (10.0.0.2:7400) is gone: dead, stopped or cut off'],
            'no answer' => [$web2('unknown', 'it is silent on TCP'), 'trouble: web2 (10.0.0.2:7400) does not answer'],
            'a closed port' => [$web2('ready', 'some answers are degraded; web1 has refused'), 'trouble: Calls to another host fail on web2'],
            'a paused node' => [['info' => ['reason' => "this host's node is paused or dead"]], 'trouble: The node is paused or dead on web1'],
            'protocols' => [$web2('ready', 'web3 is live and speaks protocol 4, 2 here'), 'trouble: Releases do not match on web2'],
            'ejected' => [$web2('ready', 'ejected, because this host misses deadlines'), 'warning: The other hosts have ejected the node on web2'],
            'no room' => [$web2('joining', 'catching up: no memory for the keys of web1'), "trouble: The cluster's keys do not fit on web2"],
            'no seed' => [$web2('joining', 'no node of ephpm_kv.join has answered'), 'trouble: No other host is found on web2'],
            'an ended node' => [['info' => ['state' => 'alone']], 'trouble: The node does not run on web1'],
            'joining' => [$web2('joining', 'starting'), 'warning: The join is not finished on web2'],
            'leaving' => [$web2('leaving', ''), 'warning: A stop or a reload is under way on web2'],
            'an unknown reason' => [$web2('ready', 'of a later release'), 'warning: Answers may be degraded on web2'],
            'release 0.2.0' => [['hosts' => [1 => ['version' => '0.2.0']]], 'warning: The hosts run different releases'],
            'one timeout' => [$degraded(10), 'earlier: 1 degraded answer in the last minute on web2'],
            'many timeouts' => [$degraded(19), 'warning: 10 degraded answers in the last minute on web2'],
            'a snapshot in time' => [['snapshot_age' => 100]],
            'a late snapshot' => [['snapshot_age' => 200], 'warning: The snapshot is overdue on this host'],
            'a snapshot only at the stop' => [['snapshot_age' => 9999, 'settings' => ['ephpm_kv.snapshot_interval' => '0']]],
            'an old snapshot after a start' => [['snapshot_age' => 9999, 'hosts' => [['history' => [['age' => 80.0]]]]]],
            'the clock' => [['snapshot_age' => -3600], 'warning: The clock of this host was set back'],
            'a clock like the others' => [$metric('clock_offset_seconds{node_id="web1"}', 0)],
            'a far clock' => [$metric('clock_offset_seconds{node_id="web2"}', -300), "warning: The clock is far from the others' on web2"],
            'lag' => [$metric('replication_lag_seconds', 4.2), 'warning: Copies are 4 seconds behind this host'],
            'unresolved' => [$metric('unresolved', 3), 'warning: No confirmation for 3 increments'],
            'lost by a kill' => [$metric('lost_total{reason="unresolved"}', 3), 'earlier: 3 increments lost with a killed host'],
            'lost in a deploy' => [$metric('lost_total{reason="last_copy"}', 3), 'earlier: 3 keys lost with the old hosts'],
            'lost with the window' => [$metric('lost_total{reason="window_ended"}', 3)],
            'past evictions come last' => [
                ['info' => ['memory' => ['sessions' => ['evictions' => 5, 'refusals' => 0]], 'snapshot_error' => 'disk full']],
                'trouble: Snapshots fail on this host', 'earlier: Full memory has evicted 5 sessions',
            ],
        ];
    }

    /** The facts of web1, web2 and so on in these zones, with further changes. */
    private static function inZones(array $zones, array $changes = []): array
    {
        $facts = [];
        foreach ($zones as $index => $zone) {
            $names = ['node_id' => 'web' . ($index + 1), 'address' => '10.0.0.' . ($index + 1) . ':7400'];
            $facts['info']['members'][] = $names + ['live' => true, 'client' => false];
            $facts['hosts'][] = $names + ['zone' => $zone, 'state' => 'ready', 'reason' => '', 'history' => []];
        }
        return array_replace_recursive($facts, $changes);
    }

    /** Waits until the text below the page's title begins with `$pattern`, and so does that below the command's first lines. */
    private function assertSays(Server $server, string $pattern): void
    {
        $flat = static fn(string $text): string => trim(preg_replace('/\s+/', ' ', $text));
        Server::await("~^$pattern~", static function () use ($server, $flat): string {
            preg_match('~</h1>(.*?)<h2>Hosts~s', $server->page(), $top);
            return $flat(html_entity_decode(preg_replace('/<[^>]+>/', ' ', $top[1]), ENT_QUOTES));
        });
        Server::await("~^$pattern~i", static function () use ($server, $flat): string {
            preg_match('~\n\n(.*)\n\nNODE~s', $output = implode($server->command('status', '-c', 'php.ini')), $top);
            return $flat($top[1] ?? self::fail($output));
        });
        $this->addToAssertionCount(2);
    }
}
