<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * The drop-in with Debian's WordPress and MariaDB. Its hosts run wordpress.php, and always load the module.
 *
 * @group servers
 */
final class WordPressTest extends TestCase
{
    private const SECONDS_MAX = 60;

    private static string $folder;
    /** @var resource */
    private static $server;
    private static \mysqli $database;
    /** @var list<array{resource, resource, resource}> the process, input and output of each host */
    private array $hosts = [];

    public static function setUpBeforeClass(): void
    {
        mkdir($folder = self::$folder = sys_get_temp_dir() . '/ephpm-kv-wordpress-' . bin2hex(random_bytes(5)));
        self::$server = proc_open([
            '/usr/sbin/mariadbd', '--no-defaults', '--user=' . posix_getpwuid(posix_geteuid())['name'], '--skip-networking',
            '--skip-grant-tables', '--debug-no-sync', '--innodb-log-file-size=4M', "--datadir=$folder", "--socket=$folder/socket",
        ], [1 => ['null'], 2 => ['null']], $pipes);
        register_shutdown_function(static function () use ($folder): void {
            proc_terminate(self::$server, SIGKILL);
            proc_close(self::$server);
            exec('rm -r ' . escapeshellarg($folder));
        });
        self::await('MariaDB', static fn(): bool => (bool)@stream_socket_client("unix://$folder/socket"));
        self::$database = new \mysqli('localhost', 'root', socket: "$folder/socket");
        array_map(self::$database->query(...), [
            'CREATE DATABASE site',
            'USE site',
            'CREATE TABLE wp_options (option_name VARCHAR(191) PRIMARY KEY, option_value LONGTEXT NOT NULL, autoload VARCHAR(20))',
            'CREATE TABLE wp_2_options LIKE wp_options',
            'CREATE TABLE wp_sitemeta (meta_id SERIAL, site_id BIGINT, meta_key VARCHAR(255), meta_value LONGTEXT)',
        ]);
    }

    protected function setUp(): void
    {
        array_map(self::$database->query(...), ['DELETE FROM wp_options', 'DELETE FROM wp_sitemeta', "INSERT INTO wp_options VALUES ('blogname', 'Site', 'yes')"]);
        file_put_contents(self::$folder . '/log', '');
    }

    protected function tearDown(): void
    {
        array_map($this->kill(...), array_keys($this->hosts));
    }

    public static function sites(): array
    {
        return ['one site' => [false], 'a network' => [true]];
    }

    public function testItHasTheFunctionsAndMethodsOfWordPress(): void
    {
        [$core, $ours] = [$this->start(cache: 'core'), $this->start()];
        $this->assertContains('wp_cache_close[]', $expected = $this->ask($core, 'signatures()'));
        $this->assertSame([], array_diff($expected, $this->ask($ours, 'signatures()')));
    }

    /** @dataProvider sites */
    public function testItHasThePropertiesOfWordPress(bool $network): void
    {
        [$core, $ours] = [$this->start($network, cache: 'core'), $this->start($network)];
        $this->assertSame($this->ask($core, 'properties()'), $this->ask($ours, 'properties()'));
        $this->assertSame('', $this->log());
    }

    /** @dataProvider sites */
    public function testCallsReturnWhatWordPressReturns(bool $network): void
    {
        foreach (['random_calls(false)', 'random_calls(true)'] as $calls) {
            [$core, $ours] = [$this->ask($this->start($network, cache: 'core'), $calls), $this->ask($this->start($network), $calls)];
            $first = (int)array_key_first(array_diff_assoc($core, $ours));
            $this->assertSame($core[$first], $ours[$first], "call $first of $calls");
        }
        $this->assertSame('', $this->log());
    }

    /** @dataProvider sites */
    public function testSimultaneousRequestsLeaveNoOptionStale(bool $network): void
    {
        $rounds = getenv('EPHPM_KV_TEST_FULL') ? 400 : 50;
        $this->assertSame([], $this->ask($this->start($network), "races($rounds)"));
        $this->assertSame('', $this->log());
    }

    public function testTheHitRateIsThatOfWordPress(): void
    {
        $host = $this->start();
        $totals = "[ephpm_kv_info()['cache_hits'], ephpm_kv_info()['cache_misses']]";
        $this->ask($host, "wp_cache_set('a', false)");
        [$hits, $misses] = $this->ask($host, $totals);
        // The miss of an option leaves a stamp, which the next request reads.
        $page = "[wp_cache_get('a'), wp_cache_get_multiple(['a', 'b', 'c']), wp_cache_get('none', 'options')]";
        $this->ask($host, $page);
        $this->ask($host, $page);
        $this->assertSame([$hits + 4, $misses + 6], $this->ask($host, $totals));
    }

    public static function interruptions(): array
    {
        $sql = static fn(string $query): string => "\$GLOBALS['wpdb']->query(\"$query\")";
        $update = $sql("UPDATE wp_options SET option_value = 'new' WHERE option_name = 'a'");
        $insert = $sql("INSERT INTO wp_options VALUES ('a', 'new', 'no')");
        $transaction = static fn(string $end): string => "[{$sql('BEGIN')}, update_option('a', 'new'), pause(), {$sql($end)}, wp_cache_close()]";
        return [
            'two options' => ["['a' => 'yes', 'b' => 'yes']", "update_option('a', 'new')", "update_option('b', 'new')"],
            'one option' => ["['a' => 'no']", "update_option('a', 'first')", "update_option('a', 'second')"],
            'a missing option is added' => ['[]', "get_option('a')", "add_option('a', 'new')"],
            'the list of missing options is as before' => ['[]', "get_option('a')", "[wp_cache_get('notoptions', 'options'), add_option('a', 'new'), wp_cache_flush_runtime(), get_option('a')]"],
            'an upgrade adds it' => ['[]', "get_option('a')", "[wp_installing(true), add_option('a', 'new'), wp_installing(false)]"],
            "a plugin's own insert" => ['[]', "[get_option('a'), $insert, wp_cache_set('notoptions', [], 'options')]", "get_option('b')"],
            'a read and a delete' => ["['a' => 'no']", "get_option('a')", "delete_option('a')"],
            "a plugin's own query, autoloaded" => ["['a' => 'yes']", "get_option('a')", "[$update, wp_cache_delete('alloptions', 'options')]"],
            "a plugin's own query and a set" => ["['a' => 'no']", "get_option('a')", "[$update, wp_cache_set('a', 'new', 'options')]"],
            "a plugin's set after a conflict" => ["['a' => 'no']", "[wp_cache_get('a', 'options'), $update, wp_cache_set('a', 'new', 'options')]", "get_option('a')"],
            'a commit' => ["['a' => 'yes']", $transaction('COMMIT'), "[wp_cache_flush(), get_option('a')]"],
            'a rollback' => ["['a' => 'yes']", $transaction('ROLLBACK'), "get_option('a')"],
        ];
    }

    /** @dataProvider interruptions */
    public function testARequestAtAnyMomentOfAnotherLeavesNoOptionStale(string $options, string $first, string $second): void
    {
        $this->assertSame([], $this->ask($this->start(), "interrupted($options, fn() => $first, fn() => $second)"));
    }

    /** @dataProvider sites */
    public function testSimultaneousReadersFillTheCache(bool $network): void
    {
        $this->assertSame(0, $this->ask($this->start($network), 'queries_after_readers()'));
    }

    public function testASavedOptionStaysCached(): void
    {
        $host = $this->start();
        $this->ask($host, "[add_option('a', 'old'), add_option('b', 'old', '', 'no')]");
        $this->assertSame([true, true, 5], $this->ask($host, "[update_option('a', 5), update_option('b', [1]), get_option('a')]"));
        $this->assertSame([5, [1], 0], $this->ask($host, "[\$wpdb->num_queries = 0, [get_option('a'), get_option('b'), \$wpdb->num_queries]][1]"));
    }

    public function testAnOptionOfAnotherSiteIsVerifiedInItsTable(): void
    {
        $host = $this->start(network: true);
        $this->ask($host, "[switch_to_blog(2), add_option('a', 'old'), \$wpdb->query('BEGIN'), update_option('a', 'new'), restore_current_blog(), add_option('a', 'new'), \$wpdb->query('ROLLBACK')]");
        $this->assertSame([false, 'old'], $this->ask($host, "[get_option('a'), get_blog_option(2, 'a')]"));
    }

    public function testValuesOfEarlierReleasesAreRead(): void
    {
        $host = $this->start();
        $prefix = 'wp:' . hash('xxh3', serialize(['site', 'wp_', '']));
        $this->ask($host, "[ephpm_kv_set('$prefix:options:1:alloptions', serialize(['blogname' => 'Cached'])), ephpm_kv_set('$prefix:users:0:n', '7')]");
        $this->assertSame(['Cached', 8, true], $this->ask($host, "[get_option('blogname'), wp_cache_incr('n', 1, 'users'), update_option('blogname', 'New')]"));
        $this->assertSame(['blogname' => 'New'], $this->ask($host, "@unserialize(ephpm_kv_get('$prefix:options:1:alloptions'))"));
    }

    public function testAValueThatIsNotStoredIsLoggedOnceAndLeavesNoOlderOne(): void
    {
        $host = $this->start(settings: ['value_max=1K']);
        $this->ask($host, "[set_transient('feed', 'old'), wp_cache_set('call', 'old'), add_option('a', 'old')]");
        foreach ([2000, 2001] as $bytes) {
            $long = "str_repeat('x', $bytes)";
            $writes = "[set_transient('feed', $long), wp_cache_add('page', $long), wp_cache_set('call', [fn() => 1]), update_option('a', $long)]";
            $this->assertSame([false, false, false, true], $this->ask($host, $writes));
            $this->assertSame([false, false, $bytes], $this->ask($host, "[get_transient('feed'), wp_cache_get('call'), strlen(get_option('a'))]"));
        }
        $lines = ['transient:1:feed.*value_max', 'default:1:page.*value_max', 'default:1:call.*Closure', 'options:1:alloptions.*value_max'];
        $this->assertMatchesRegularExpression('/\A.*' . implode('.*\n.*', $lines) . '.*\n\z/', $this->log());
    }

    public function testEachValueOfAListHasItsOwnResult(): void
    {
        $host = $this->start(settings: ['value_max=1K']);
        $values = "['new', str_repeat('x', 2000), [fn() => 1], 'new']";
        foreach (['posts', 'options'] as $group) {
            $call = fn(string $verb, string $list) => $this->ask($host, "wp_cache_{$verb}_multiple($list, '$group')");
            $call('set', "['old']");
            $this->assertSame([false, false, false, true], $call('add', $values));
            $this->assertSame([false, true, true], $call('add', "['old', 'old', 'old']"));
            $this->assertSame([true, false, false, true], $call('set', $values));
            $this->assertSame(['new', false, false, 'new'], $call('get', '[0, 1, 2, 3]'));
            $this->assertSame([true, false, false, true], $call('delete', '[0, 1, 2, 3]'));
        }
    }

    public function testAWriteThatFullMemoryRefusesIsLogged(): void
    {
        $host = $this->start(settings: ['memory=8M']);
        $this->ask($host, "array_sum(array_map(fn(\$n) => @ephpm_kv_setnx(str_pad(\"\$n\", 900), '1', 600, 'lock'), range(1, 12_000)))");
        $this->assertFalse($this->ask($host, "wp_cache_set('wp_generating_att_' . str_repeat('job', 300), 1, 'transient')"));
        $this->assertMatchesRegularExpression('/WordPress key .*jobjob.*memory is full/', $this->log());
    }

    public function testEachHostReadsAnOptionAtOnceWhileCopiesLag(): void
    {
        $this->startCluster('replicate_ms=1000');
        foreach (range(0, 8) as $round) {
            $this->assertTrue($this->ask($round % 3, "update_option('a', 'v$round', 'no') && wp_cache_set('k', $round)"));
            $this->assertSame(["v$round", $round], $this->ask(($round + 1) % 3, "[get_option('a'), wp_cache_get('k', '', true)]"));
        }
    }

    public function testHostsAddToAFractionAtOnce(): void
    {
        $this->startCluster();
        $this->ask(0, "wp_cache_set('sum', 10.75, '', 600)");
        foreach ($this->hosts as [, $input]) {
            fwrite($input, "count(array_filter(range(1, 50), fn() => wp_cache_incr('sum')))\n");
        }
        $this->assertSame([50, 50, 50], array_map($this->answer(...), [0, 1, 2]));
        $this->assertSame([160.75, true], $this->ask(0, "[wp_cache_get('sum', '', true), ephpm_kv_ttl(ephpm_kv_keys('*:sum')[0]) > 0]"));
    }

    public function testOptionsComeFromTheDatabaseWhileTheirOwnerIsDead(): void
    {
        $this->startCluster('replicate_ms=1000');
        $this->ask(0, "add_option('a', 'old')");
        $dead = (int)$this->ask(0, "ephpm_kv_owner('wp:' . hash('xxh3', serialize(['site', 'wp_', ''])) . ':options:1:alloptions')")[-1];
        $this->kill($dead);
        [$writer, $reader] = array_keys($this->hosts);
        $this->assertTrue($this->ask($writer, "update_option('a', 'new')"));
        $this->assertSame('new', $this->ask($reader, "get_option('a')"));
        $cached = "[\$wpdb->num_queries = 0, [get_option('a'), \$wpdb->num_queries]][1]";
        self::await('the new value in the cache', fn(): bool => $this->ask($reader, $cached) === ['new', 0]);
    }

    public function testAnOptionThatIsNotCachedDoesNotWaitForAFrozenOwner(): void
    {
        $this->startCluster('timeout_ms=50', 'gossip_interval_ms=300');
        $prefix = 'wp:' . hash('xxh3', serialize(['site', 'wp_', ''])) . ':options:1:';
        $owners = $this->ask(0, "array_map(fn(\$key) => ephpm_kv_owner('$prefix' . \$key), range(0, 99))");
        [$first, $second, $third] = array_keys($owners, 'host1');
        // Without a quorum no takeover follows, however late the reads come.
        foreach ([$this->hosts[1][0], $this->hosts[2][0]] as $process) {
            proc_terminate($process, SIGSTOP);
            self::await('the freeze', static fn(): bool => proc_get_status($process)['stopped']);
        }
        $reads = "wp_cache_get($first, 'options'), wp_cache_get_multiple([$second, $third], 'options')";
        [$before, $one, $list, $after] = $this->ask(0, "[ephpm_kv_metrics(), $reads, ephpm_kv_metrics()]");
        $this->assertSame([false, [$second => false, $third => false]], [$one, $list]);
        // A write would wait for the owner.
        $writes = static fn(string $metrics): array => preg_grep('/^ephpm_kv_ops_total.op="(?!get)/', explode("\n", $metrics));
        $this->assertSame($writes($before), $writes($after));
    }

    public function testAHostThatIsCutOffReadsTheDatabaseAndLogsItsChanges(): void
    {
        $silent = stream_socket_server('tcp://127.0.0.1:0');
        $join = 'join=' . stream_socket_get_name($silent, false);
        $host = $this->start(settings: ['bind=' . self::freeAddresses(1)[0], $join, 'role=member', 'join_wait_ms=0']);
        $this->assertTrue($this->ask($host, "add_option('a', 'old')"));
        self::$database->query("UPDATE wp_options SET option_value = 'new' WHERE option_name = 'a'");
        $this->assertSame(['new', false], $this->ask($host, "[get_option('a'), wp_cache_flush()]"));
        $this->assertMatchesRegularExpression('/option "a" has changed, and other hosts may keep its old value: \w.*after this flush: \w/s', $this->log());
    }

    /** @return list<string> */
    private static function freeAddresses(int $count): array
    {
        $sockets = array_map(static fn() => stream_socket_server('tcp://127.0.0.1:0'), range(1, $count));
        return array_map(static fn($socket): string => stream_socket_get_name($socket, false), $sockets);
    }

    private static function await(string $what, \Closure $isThere): void
    {
        for ($until = time() + self::SECONDS_MAX; !$isThere(); usleep(20_000)) {
            time() < $until || self::fail("waited in vain for $what");
        }
    }

    /** @param list<string> $settings */
    private function start(bool $network = false, array $settings = [], string $cache = 'ours'): int
    {
        $options = array_map(static fn(string $setting): string => "-dephpm_kv.$setting", ['socket=off', 'log_level=error', ...$settings]);
        $process = proc_open([
            PHP_BINARY, '-dextension=' . Process::module(), ...$options, '-ddisplay_errors=0', '-dlog_errors=1', '-derror_log=' . self::$folder . '/log',
            __DIR__ . '/wordpress.php', self::$folder . '/socket', $cache, ...$network ? ['network'] : [],
        ], [['pipe', 'r'], ['pipe', 'w'], ['null']], $pipes);
        $this->hosts[] = [$process, ...$pipes];
        return array_key_last($this->hosts);
    }

    private function startCluster(string ...$settings): void
    {
        $addresses = self::freeAddresses(3);
        $cluster = ['join=' . implode(',', $addresses), 'cluster_id=' . basename(self::$folder), 'role=member', 'runtime=thread', 'timeout_ms=30000'];
        foreach ($addresses as $number => $address) {
            $this->start(settings: ["bind=$address", "node_id=host$number", ...$cluster, ...$settings]);
        }
        $owners = "[ephpm_kv_info()['state'], count(array_filter(array_column(ephpm_kv_info()['members'], 'owner_slots')))]";
        self::await('three hosts', fn(): bool => [$this->ask(0, $owners), $this->ask(1, $owners), $this->ask(2, $owners)] === array_fill(0, 3, ['ready', 3]));
    }

    private function kill(int $host): void
    {
        proc_terminate($this->hosts[$host][0], SIGKILL);
        proc_close($this->hosts[$host][0]);
        unset($this->hosts[$host]);
    }

    private function ask(int $host, string $code): mixed
    {
        fwrite($this->hosts[$host][1], "$code\n");
        return $this->answer($host);
    }

    private function answer(int $host): mixed
    {
        [$outputs, $none] = [[$this->hosts[$host][2]], null];
        $line = stream_select($outputs, $none, $none, self::SECONDS_MAX) ? (string)fgets($outputs[0]) : 'no answer in time';
        $this->assertJson($line, $line . $this->log());
        return json_decode($line, true);
    }

    private function log(): string
    {
        return file_get_contents(self::$folder . '/log');
    }
}
