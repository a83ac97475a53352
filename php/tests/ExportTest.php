<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * `ephpm-kv export`, `import` and `save`, with real hosts.
 *
 * @group servers
 */
final class ExportTest extends TestCase
{
    use Elapsed;

    private const SHARED = <<<'END'
        $policies = ['fixed', 'sliding', 'gcra', 'allowance'];
        $bytes = implode(array_map('chr', range(0, 255)));
        $values = [$bytes => $bytes, 'empty' => '', "é\n\"\\" => "\u{2028}\r\n", '007' => '007'];
        foreach (range(1, 12) as $n) $values["large:$n"] = str_repeat("$bytes$n", 400);
        $values['largest'] = str_repeat('"', 1 << 20);
        $request = fn($ip) => ephpm_ratelimit_request(['REMOTE_ADDR' => $ip, 'EPHPM_RATELIMIT' => '1/hour name=api']);
        $open = function ($id) { session_id($id); session_start(['save_handler' => 'ephpm_kv', 'use_cookies' => 0]); };
        END;
    private const FILL = self::SHARED . <<<'END'
        foreach ($values as $key => $value) ephpm_kv_set($key, $value, 3600);
        foreach (range(1, 900) as $n) ephpm_kv_incr("hits:$n", $n);
        ephpm_kv_incr('least', PHP_INT_MIN);
        ephpm_kv_set('integer', '5');
        foreach (['keep', 'marker', 'limit'] as $kind) ephpm_kv_set($kind, 'x', 900, $kind);
        ephpm_kv_setnx('loose', 'text');
        ephpm_kv_set('deleted', 'x');
        ephpm_kv_del('deleted');
        ephpm_kv_lock('job', 600, holder: 'anne');
        ephpm_kv_set('session:{open}:lock', 'x', 600);
        foreach ($policies as $policy) ephpm_ratelimit($policy, 5, 86400, 3, $policy);
        ephpm_ratelimit_block('203.0.113.0/24', 3600);
        $request('192.0.2.1');
        $request('192.0.2.2');
        ephpm_ratelimit_change('api', '50', '192.0.2.2');
        foreach (['once', 'twice', 'twice'] as $id) {
            $open($id);
            $_SESSION['visits'][] = $id;
            ephpm_kv_session_user('anne');
            session_write_close();
        }
        END;
    private const USE = self::SHARED . <<<'END'
        $open('twice');
        echo json_encode([
            array_map('ephpm_kv_get_fresh', array_keys($values)) === array_values($values),
            [ephpm_kv_incr('hits:900'), ephpm_kv_incr('least'), ephpm_kv_exists('job')],
            array_map(fn($it) => ephpm_ratelimit($it, 5, 86400, 1, $it)['remaining'], $policies),
            array_map(fn($ip) => $request($ip)['status'], ['203.0.113.9', '198.51.100.7', '192.0.2.1', '192.0.2.2']),
            [$_SESSION['visits'], ephpm_kv_sessions()['users'][0]],
        ]);
        END;

    public function testEveryKindOfKeyWorksInAnotherCluster(): void
    {
        // No host of the source has all keys.
        [$from, $to] = [self::cluster(3, ['replicas' => 1, 'copy_all_max' => 1]), self::cluster(2)];
        $this->assertSame('', $from[1]->script(self::FILL));
        $from[2]->command('set', 'keep', 'of the blog', '-n', 'blog');
        $exported = json_decode($from[0]->command('export', 'all', '--json')[1], true);
        $this->assertSame(['locks' => 1], $exported['skipped']);
        $this->assertSame([
            'cache' => 18, 'counter' => 901, 'integer' => 1, 'keep' => 1, 'limit' => 1, 'loose_marker' => 1,
            'marker' => 1, 'new_session' => 1, 'rate_limit' => 6, 'rule' => 3, 'session' => 3,
        ], $exported['kinds']);

        $to[0]->command('block', '198.51.100.7', '3600');
        $this->assertSays($to[0], "kv import {$from[0]->directory}/all", 0, "^keys imported: $exported[keys]\n");
        $to[1]->command('export', 'all');
        [$before, $after] = [self::records($from[0]), self::records($to[1])];
        $this->assertCount(count($before) + 1, $after);
        $this->assertEqualsWithDelta($before, array_intersect_key($after, $before), 1000 * $this->elapsed());
        $this->assertSame([
            true, [901, PHP_INT_MIN + 1, false], [1, 1, 1, 1], [429, 429, 429, null],
            [['twice', 'twice'], ['user' => 'anne', 'sessions' => 2]],
        ], json_decode($said = $to[1]->script(self::USE), true), $said);
        $this->assertSays($to[1], 'kv get keep -n blog', 0, '^of the blog$');
    }

    public function testAnExportIsWholeOrFails(): void
    {
        $hosts = self::cluster(3);
        $hosts[0]->run('foreach (range(1, 300) as $n) ephpm_kv_set("page:$n", str_repeat("x", 8000));');
        // The pipe holds the export up until the host is dead.
        $kill = "(read -r; echo \"\$REPLY\"; kill -9 {$hosts[2]->run('return getmypid();')}; cat)";
        $this->assertSays($hosts[0], "kv export - | $kill > cut", 1, '^error: cannot go on: .* no whole export$');
        $this->assertSays($hosts[0], 'kv import cut', 1, 'the file is cut.* Nothing has changed');
        self::awaitSlots($hosts[0], $hosts[1]);
        $this->assertSays($hosts[0], 'kv export all', 0, '^keys exported: 300\n.*note: web2 is gone');

        $hosts[0]->kill();
        $line = 'echo old > all; kv export all; cat all; ls';
        $this->assertSays($hosts[1], $line, 0, '^error: cannot go on: .* No file was written\nold\n(?!.*draft)');
    }

    public function testAJoinEndsAnExport(): void
    {
        [$first] = self::cluster(1);
        $first->run('foreach (range(1, 600) as $n) ephpm_kv_incr("hits:$n");');
        $cursor = $first->script('echo ephpm_kv_export()[0];');
        $goOn = "echo @ephpm_kv_export('$cursor') ? 'a page' : error_get_last()['message'];";
        $this->assertSame('a page', $first->script($goOn));
        $seed = $first->run('return ini_get("ephpm_kv.bind");');
        $second = new Server(['bind' => Server::freeAddresses(1)[0], 'join' => $seed, 'join_wait_ms' => 0]);
        self::awaitSlots($second, $first);
        $this->assertStringContainsString('keys have moved', $first->script($goOn));
    }

    public function testExistingKeysStayUnlessTheyAreReplaced(): void
    {
        $host = new Server();
        $host->shell('kv incr a --by 5; kv incr b --by 7; kv incr a -n blog; kv export all; kv incr a; kv del b');
        $this->assertSays($host, 'kv import all --dry-run; kv count', 0, '^keys to import: 1\n.* 1$');
        $this->assertSays($host, 'kv import all; kv get a; kv get b', 0, '^keys imported: 1\n.*already: 2\n6\n7$');
        $this->assertSays($host, 'kv import <(cat all); kv get b', 0, '^keys imported: 0\n.*\n7$');
        $this->assertSays($host, 'kv import all --replace -n blog; kv get a', 0, 'other namespaces: 2\n6$');
        $this->assertSays($host, 'cat all | kv import - --replace; kv get a', 0, '^keys imported: 3\n.*\n5$');
    }

    public function testADamagedFileOrPipeChangesNothing(): void
    {
        $host = new Server();
        $host->run('foreach (range(1, 3000) as $n) ephpm_kv_incr("hits:$n");');
        $host->shell('kv export all; kv del --prefix hits');
        $damages = [
            'head -n -1 all' => 'the file is cut',
            'head -c -100 all' => 'line 3001 is damaged',
            'sed 2900s/hits/hats/ all' => 'checksum does not match',
            'cat all all' => 'goes on after its checksum',
            'sed 1s/:1,/:2,/ all' => 'another version',
            'gzip < all' => 'compressed',
            'iconv -t UTF-16 all' => 'UTF-16',
            'echo REDIS0011' => 'is of Redis',
            'true' => 'empty',
        ];
        foreach ($damages as $damage => $why) {
            $line = "$damage > bad; kv import bad || cat bad 2> unread | kv import -";
            $this->assertSays($host, $line, 1, "^(error: [^\n]*{$why}[^\n]*Nothing has changed\n){2}$");
        }
        $this->assertSame([], $host->run('return ephpm_kv_keys();'));
    }

    public function testACopyFromWindowsIsTheSameExport(): void
    {
        $host = new Server();
        $host->run('ephpm_kv_set("text", "a\r\nb\r");');
        $host->shell('kv export all; kv del text');
        $copy = "\u{feff}" . str_replace("\n", "\r\n", file_get_contents("$host->directory/all") . "\n");
        file_put_contents("$host->directory/copy", $copy);
        $this->assertSays($host, 'kv import copy && cat copy | kv import -', 0, '^keys imported: 1\n.*already: 1$');
        $this->assertSame("a\r\nb\r", $host->run('return ephpm_kv_get("text");'));
    }

    public function testAnExportOfOneNamespaceCountsTheRest(): void
    {
        $line = 'kv incr ours -n blog; kv incr theirs; kv export all -n blog; cat all';
        $this->assertSays(new Server(), $line, 0, 'exported: 1\n.*in other namespaces: 1\n(?!.*theirs).*"ours"');
    }

    public function testAMistakenExportWritesNothing(): void
    {
        $host = new Server();
        $line = 'kv incr hits -n blog; echo old > all; kv export all -n bolg || cat all';
        $this->assertSays($host, $line, 0, "'bolg' has no key to export. No file was written\nold$");
        $this->assertSays($host, "kv export unix://$host->directory/redis", 2, 'cannot write to Redis');
    }

    /**
     * @testWith ["-INT 0"]
     *           ["-HUP 0"]
     *           ["-KILL $PPID"]
     */
    public function testAKilledExportLeavesNoDraft(string $kill): void
    {
        $code = 'require $argv[1]; Ephpm\Kv\Tools\Files::replace("all", (function () use ($argv) {
            yield "half";
            system("cat *draft* >&2; kill $argv[2]");
        })());';
        $php = [PHP_BINARY, '-n', '-r', $code, __DIR__ . '/../tools/transfer/Files.php', $kill];
        // The pipe ends with the last process of the export.
        $line = 'setsid -w env --default-signal ' . implode(' ', array_map(escapeshellarg(...), $php)) . ' |& cat';
        $this->assertSays(new Server(), "echo old > all; $line; cat all; ls", 0, '^half.*old\nall\n(?!.*draft)');
    }

    public function testAKilledImportDoesNotGoOn(): void
    {
        $host = new Server();
        $host->shell('kv incr hits -n blog; kv export all; kv del hits -n blog; mkfifo pipe');
        // -n starts PHP again. The shell's open returns when that PHP has opened the pipe.
        $import = escapeshellarg(PHP_BINARY) . ' -n -c php.ini ' . escapeshellarg(Server::COMMAND) . ' import pipe';
        $this->assertSays($host, "$import -n blog & exec 3> pipe; kill $!; wait $!; echo $?; cat all >&3; :", 0, '143');
        $this->assertSays($host, 'kv count -n blog', 0, ' 0$');
    }

    public function testAnAutomaticBanHoldsInAnotherCluster(): void
    {
        [$from, $to] = [new Server(), self::cluster(2)];
        $request = '$request = fn($ip) => ephpm_ratelimit_request(
            ["REMOTE_ADDR" => $ip, "EPHPM_RATELIMIT" => "1/hour name=api ban=9000 ban_after=2/600"]);';
        $from->script($request . 'array_map($request, [...array_fill(0, 3, "192.0.2.1"), "192.0.2.2", "192.0.2.2"]);');
        $from->command('export', 'all');
        $this->assertSays($to[0], "kv import $from->directory/all && kv bans", 0, '^(?!.*192.0.2.2).*192.0.2.1');
        // The second client's refusal has moved too, so one more bans it.
        $waits = $to[1]->script($request . 'ini_set("error_log", "/dev/null"); $request("192.0.2.2");
            echo json_encode(array_map(fn($n) => (int) $request("192.0.2.$n")["headers"]["Retry-After"], [1, 2]));');
        [$first, $second] = json_decode($waits) ?? $this->fail($waits);
        $this->assertLeftOf(9000, $first);
        $this->assertLeftOf(9000, $second);
    }

    public function testOnlyItsOwnerCanReadAnExport(): void
    {
        $host = new Server();
        $host->command('incr', 'hits');
        // The link stands for a reader that has the old file open.
        $line = 'umask 0; touch old; ln old held; kv export old; kv export new; kv export - > out; ';
        $this->assertSays($host, $line . 'stat -c %a old new out; wc -c < held', 0, '\n600\n600\n600\n0$');
        $this->assertSays($host, 'ln -s held link; kv export link', 1, 'is a link');
        $this->assertSays($host, 'kv export - > /dev/full', 1, 'No space left');
        $onTerminal = "SHELL=\$BASH script -qec 'kv export new; kv import new; kv export -' typed";
        $this->assertSays($host, $onTerminal, 1, 'exporting keys: 1.*importing keys: 1 of 1.*not shown on a terminal');
        $inPage = $host->run('return @ephpm_kv_export() ?: error_get_last()["message"];');
        $this->assertStringEndsWith('only on the command line', $inPage);
        $inOctane = $host->script('@ephpm_kv_export() || print error_get_last()["message"];', ['RR_MODE' => 'http']);
        $this->assertSame($inPage, $inOctane);
        $this->assertSays($host, 'echo ephpm_kv.role=member >> php.ini; kv export new', 0, '^keys exported: 1');
    }

    /**
     * @testWith ["\"k$n\", $v, 0, 'keep'", 1, "FAILED, memory is full.*the first was key \"k"]
     *           ["'session:{' . $n . '}', $v, 900", 1, "FAILED, new_session keys that were evicted"]
     *           ["\"k$n\", $v", 0, "skipped, cache keys that were evicted"]
     *           ["'session:{secret}', \"$v$v\"", 1, "FAILED, the value is longer.*session:{\\*\\*\\*}"]
     */
    public function testATargetWithoutRoomSaysWhatItLacks(string $arguments, int $status, string $pattern): void
    {
        [$from, $to] = [new Server(['memory' => '32M']), new Server(['memory' => '4M', 'value_max' => '8K'])];
        $from->run("\$v = str_repeat('x', 6000); foreach (range(1, 800) as \$n) ephpm_kv_set($arguments);");
        $from->command('export', 'all');
        $this->assertSays($to, "kv import $from->directory/all", $status, $pattern);
    }

    public function testADrainBeginsAgainOnlyWithConsent(): void
    {
        [$from, $to] = [new Server(), new Server()];
        $from->run('ephpm_kv_incr("views:a", 40); ephpm_kv_drain("views:", 0); ephpm_kv_drain("views:", 1);');
        $this->assertSays($from, 'kv export all', 0, 'marks of drains: 1\nnote: after an import, drains');
        $this->assertSays($to, "kv import $from->directory/all", 1, "drain of 'views:'.*Nothing has changed");
        $this->assertSays($to, "kv import $from->directory/all --restart-drains", 0, '^keys imported: 1\n');
        $next = $to->run('$discarded = @ephpm_kv_drain("views:", 1); ephpm_kv_incr("views:a", 2);
            return ephpm_kv_drain("views:", $discarded["batch"]);');
        $this->assertSame(['views:a' => 2], $next['amounts']);
    }

    public function testADrainOfTheTargetNeedsConsentToo(): void
    {
        $host = new Server();
        $host->shell('kv incr other; kv incr views:a -n blog; kv export undrained; kv incr views:a; kv export all');
        $host->run('ephpm_kv_drain("views:", 0); ephpm_kv_drain("views:", 1);');
        $this->assertSays($host, 'kv import all --replace', 1, "drain of 'views:'.*Nothing has changed");
        $this->assertSays($host, 'kv import all && kv import undrained --replace', 0, 'keys imported: 2');
        $this->assertSame([], $host->run('return ephpm_kv_drain("views:", 1)["amounts"];'));
        $this->assertSays($host, 'kv import all --replace --restart-drains', 0, '^keys imported: 3');
    }

    public function testTheExampleOfTheManualIsAnExport(): void
    {
        $line = "grep '^{' " . escapeshellarg(__DIR__ . '/../../docs/EXPORT.md') . ' | kv import -; kv get hits';
        $this->assertSays(new Server(), $line, 0, 'expired: 1\n42$');
    }

    public function testSaveWritesEverySnapshotOrSaysWhyNot(): void
    {
        $disk = new Server();
        $this->assertSays($disk, 'kv save', 1, 'writes no snapshots');
        $settings = ['snapshot' => "$disk->directory/NODE", 'snapshot_interval' => 0, 'memory' => '32M'];
        [$alone, $hosts] = [new Server($settings), self::cluster(2, $settings)];
        $this->assertSays($alone, 'kv set motd saved; kv save', 0, "$disk->directory/NODE$");
        $this->assertSays($hosts[0], 'kv set motd saved; kv save', 0, 'web0 +\S+/web0\nweb1 +\S+/web1$');
        $this->assertFileExists("$disk->directory/web0");

        $disk->shell('mv web1 copy; mkfifo web1');
        $this->assertSays($hosts[0], 'kv save', 1, '/web0\nweb1 .*not a regular file');
        $alone->kill();
        foreach (['NODE', 'copy'] as $file) {
            $restarted = new Server(['snapshot' => "$disk->directory/$file"] + $settings);
            $this->assertSame('saved', $restarted->run('return ephpm_kv_get("motd");'));
        }
        // They write into the folder of $disk, which would otherwise go first.
        unset($hosts, $restarted);
    }

    private function assertSays(Server $host, string $line, int $status, string $pattern): void
    {
        [$ended, $said] = $host->shell($line);
        $this->assertMatchesRegularExpression("~$pattern~s", $said);
        $this->assertSame($status, $ended, $said);
    }

    /** @return array<string, ?int> the expiries in a host's file `all`, by a hash of the rest of each record */
    private static function records(Server $host): array
    {
        $records = [];
        foreach (array_slice(file("$host->directory/all"), 1, -1) as $line) {
            $record = json_decode($line, true);
            $records["$record[kind] " . md5(serialize(['expires' => 0] + $record))] = $record['expires'];
        }
        return $records;
    }

    /**
     * @param array<string, string|int> $settings NODE stands for each host's name
     * @return list<Server>
     */
    private static function cluster(int $count, array $settings = []): array
    {
        $addresses = Server::freeAddresses($count);
        $settings += ['join' => implode(',', $addresses), 'node_id' => 'NODE', 'join_wait_ms' => 0];
        $settings += ['memory' => '32M'];
        $hosts = [];
        foreach ($addresses as $number => $address) {
            $hosts[] = new Server(['bind' => $address] + str_replace('NODE', "web$number", $settings));
        }
        self::awaitSlots(...$hosts);
        return $hosts;
    }

    /** Waits until each host sees that these hosts share all slots. */
    private static function awaitSlots(Server ...$hosts): void
    {
        $least = 16_384 / count($hosts) - 400;
        $state = '$it = ephpm_kv_info(); $live = array_filter($it["members"], fn($member) => $member["live"]);
            $slots = array_filter(array_column($live, "owner_slots"), fn($slots) => $slots > ' . $least . ');
            return "$it[state]$it[reason] " . count($slots) . " " . array_sum($slots);';
        foreach ($hosts as $host) {
            Server::await('/^ready ' . count($hosts) . ' 16384$/', static fn(): string => $host->run($state));
        }
    }
}
