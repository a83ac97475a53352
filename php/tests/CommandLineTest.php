<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Tools;
use PHPUnit\Framework\TestCase;

/**
 * What people type: `ephpm-kv` understands every word, or it names the cause and changes nothing.
 *
 * @group servers
 */
final class CommandLineTest extends TestCase
{
    /** The keys before each row. Those of the namespace `blog` have `blog/` before their names. */
    private const KEYS = ['-dash' => 'd', '-5' => 'five', 'hits' => '7', 'page:1' => 'one', 'page:2' => 'two', 'blog/page:1' => 'post'];

    /**
     * The line, a pattern for the output, and the keys that change. `null` is a deleted key, and `+ttl` marks one that expires.
     * SOCKET is the server's host socket, and REDIS a Redis. The directory of the command has the server's php.ini.
     * TLS is that Redis too, with the files CERT and PRIVATE.
     */
    private const UNDERSTOOD = [
        ['', 'is alone'],
        ['status', 'is alone'],
        ['state', 'is alone'],
        ['members', '^NODE'],
        ['why', '^answers are not degraded'],
        ['ping', '^PONG$'],
        ['ready', '^ready$'],
        ['ready --json', '"ready": true'],
        ['owner hits', '^\S+$'],
        ['ttl hits', '^no expiry'],
        ['set hits 1 --ttl 5m', '^OK$', ['hits' => '1+ttl']],
        ['limit all off --client bob --for 1h30m', '^changed'],
        ['limit --clear', '^changes cleared'],
        ['check --location 5/minute', '5 requests in 1m'],
        ['help', '^Usage'],
        ['-h', '^Usage'],
        ['del hits --help', '^Usage'],
        ['--version', '^ephpm-kv \d+\.\d+\.\d+$'],
        ['--version --json', '^"\d+\.\d+\.\d+"$'],
        ['--json get hits', '^"7"$'],
        ['get --json hits --json', '^"7"$'],

        ['del --prefix page:', ' 2$', ['page:1' => null, 'page:2' => null]],
        ['del page: hi --prefix', ' 3$', ['hits' => null, 'page:1' => null, 'page:2' => null]],
        ['del --prefix page: -n blog', ' 1$', ['blog/page:1' => null]],
        ['--prefix --namespace blog del page:', ' 1$', ['blog/page:1' => null]],
        ['del --namespace=blog page:1', ' 1$', ['blog/page:1' => null]],
        ['-n blog get page:1 --namespace=blog', '^post$'],
        ["-n '' get page:1", '^one$'],
        ['--namespace=--json count', ' 0$'],
        ['-n blog ping', '^PONG$'],
        ['-c php.ini get hits', '^7$'],
        ['get hits --ini=.', '^7$'],
        ['--socket SOCKET get hits', '^7$'],
        ['get page:1 --socket=SOCKET --ini php.ini -n blog', '^post$'],

        ['set hits 1 --ttl 60', '^OK$', ['hits' => '1+ttl']],
        ['--ttl=0 set hits 1', '^OK$', ['hits' => '1']],
        ["set hits ''", '^OK$', ['hits' => '']],
        ['incr hits --by -3', ' 4$', ['hits' => '4']],
        ['incr --by=5 hits', ' 12$', ['hits' => '12']],
        ['incr hits --by -7 --min 0', ' 0$', ['hits' => '0']],
        ['incr hits --min=8 --max=8', ' 8$', ['hits' => '8']],
        ['mget page:2 none hits', '^1\) two\n2\) \(nil\)\n3\) 7$'],
        ['mget none hits --json', '^\[\s+null,\s+"7"\s+]$'],
        ['strlen page:1', ' 3$'],
        ['persist hits', ' 0$'],
        ['locks', '^no lock found$'],
        ['unlock page:1 one', '^OK$', ['page:1' => null]],
        ['drains', '^no drain found$'],
        ['bans', '^no client is banned$'],
        ['keys --local page:*', '^1\) page:1\n2\) page:2$'],
        ['count page: --local', ' 2$'],
        ['limits --count 1', '^REFUSED.*\n.*login:anne$'],
        ['memory --count=1', 'PREFIX.*\n.*$'],
        ['unblock anne', ': 1$', ['limit of anne' => null]],
        ['sessions anne', ' 1$'],
        ['sessions --end anne', ': 1$', ['session of anne' => null]],

        ['set hits -5', '^OK$', ['hits' => '-5']],
        ['set hits -', '^OK$', ['hits' => '-']],
        ['set hits -nice --ttl 60', '^OK$', ['hits' => '-nice+ttl']],
        ['set -dash -x-', '^OK$', ['-dash' => '-x-']],
        ['get -dash', '^d$'],
        ['keys -da*', '^1\) -dash$'],
        ['count -da', ' 1$'],
        ['del -dash', ' 1$', ['-dash' => null]],
        ['del hits -5', ' 2$', ['-5' => null, 'hits' => null]],
        ['del hits -- -dash -nblog', ' 2$', ['-dash' => null, 'hits' => null]],
        ['-n blog set -- page:1 --json', '^OK$', ['blog/page:1' => '--json']],
        ['-- set hits --', '^OK$', ['hits' => '--']],

        ['export all.jsonl -n blog', '^keys exported: 1\n'],
        ['import REDIS', 'exist already: 1$', ['app:new' => 'n']],
        ['import REDIS --replace --restart-drains', '^keys imported: 2\n', ['app:new' => 'n', 'hits' => '9']],
        ['import REDIS --replace --dry-run', '^keys to import: 2\n'],
        ["import REDIS --only app: --rename '' --kind keep -n blog", 'keep: 1$', ['blog/new' => 'n']],
        ['import REDIS --sessions app: --laravel shop_session', 'no session id after the prefix: 1$'],
        ['import TLS --cacert CERT --cert CERT --key PRIVATE', 'exist already: 1$', ['app:new' => 'n']],
        ['switch REDIS --back -n pair', 'safe to drop ephpm_kv$'],
    ];

    /** The line, the cause, and the exit status if it is not 2. LONG is a word of 1,025 bytes. */
    private const REFUSED = [
        ['del --prefix page: -nblog', '-nblog is not an option. Write -n blog, or put -- before arguments that begin with a dash'],
        ['del --prefix page: -n=blog', '-n=blog is not an option. Write -n blog,'],
        ['-nblog del hits', '-nblog is not an option. Write -n blog,'],
        ['set hits 1 -nblog', '-nblog is not an option'],
        ['count -nblog', '-nblog is not an option'],
        ['sessions --end -nblog', '-nblog is not an option'],
        ['del hits -cphp.ini', '-cphp.ini is not an option. Write -c php.ini,'],
        ['del hits -namespace=blog', '-namespace=blog is not an option. Write --namespace,'],
        ['del hits -prefix', '-prefix is not an option. Write --prefix,'],
        ['keys -local', '-local is not an option. Write --local,'],
        ['del hits -dash', '-dash is not an option. Put --'],
        ['del hits -Nblog', '-Nblog is not an option'],
        ['del -rf -- hits', '-rf is not an option'],
        ['status -vv', '-vv is not an option'],
        ['del hits –n blog', '–n is not an option'],
        ['del hits —namespace blog', '—namespace is not an option. Write --namespace,'],
        ['del hits --=blog', '--=blog is not an option'],
        ['del hits -f', '-f is not an option'],
        ['forget web1 -force', '-force is not an option'],

        ['del hits --dry-run', '--dry-run is not an option of del'],
        ['del --pre page:', '--pre is not an option of del'],
        ['del hits --name=blog', '--name is not an option of del'],
        ['--name blog del hits', '--name is not an option;'],
        ['del hits --5', '--5 is not an option of del'],
        ['de hits', "'de' is not a command"],
        ['dell --prefix page:', "'dell' is not a command"],
        ["'' del hits", "'' is not a command"],

        ['del hits --local', '--local is not an option of del'],
        ['incr hits --ttl 60', '--ttl is not an option of incr'],
        ['set hits 1 --by 2', '--by is not an option of set'],
        ['del --prefix page: --count 1', '--count is not an option of del'],
        ['unblock anne --prefix', '--prefix is not an option of unblock'],
        ['block 203.0.113.999 60', 'is no address'],
        ['block anne 1h30', 'needs whole seconds'],
        ['block anne 1M', 'minutes or months'],
        ['limit all', 'it needs RULE CHANGE'],
        ['limit all off --for 0', '--for needs a time'],
        ['limit all off --clear', '--clear takes only'],
        ['limit all off --client 192.0.2.999', 'is no address'],
        ['limit all 5', 'the change must be an amount, a mode or both: an amount needs one rule'],
        ['limit lgoin off', 'must be a rule that a request has met'],
        ['reset login', 'it needs RULE CLIENT'],
        ['usage anne --location off', '--location is not an option of usage'],
        ['block 10.0.0.0/33 60', 'valid prefix length'],
        ['unblock anne --end', '--end is not an option of unblock'],
        ['del hits --version', '--version is not an option of del'],

        ['del page:1 -n blog -n shop', "--namespace is both 'blog' and 'shop'"],
        ['-n blog del page:1 --namespace=', "--namespace is both 'blog' and ''"],
        ['set hits 1 --ttl 60 --ttl 0', "--ttl is both '60' and '0'"],
        ['incr hits --by x --by 1', "--by needs a whole number, not 'x'"],

        ['del --prefix=page: hits', '--prefix takes no value'],
        ['del hits --json=no', '--json takes no value'],
        ['sessions anne --end=', '--end takes no value'],
        ['--help=del', '--help takes no value'],
        ['del hits -n', '-n needs a value'],
        ['del hits -n -h', '-n needs a value'],
        ['del hits -n --prefix', '-n needs a value'],
        ['del --namespace -- hits', '--namespace needs a value'],
        ['del hits -c', '-c needs a value'],
        ['set hits 1 --ttl', '--ttl needs a value'],

        ['set hits 1 --ttl=', "--ttl needs a whole number from 0 on, not ''"],
        ['set hits 1 --ttl 5ms', "not '5ms'"],
        ['set hits 1 --ttl -1', "not '-1'"],
        ['set hits 1 --ttl 9999999999999', 'the ttl must be'],
        ['incr hits --by 1.5', "--by needs a whole number, not '1.5'"],
        ['incr hits --by 1e3', "not '1e3'"],
        ['incr hits --by 9223372036854775808', "not '9223372036854775808'"],
        ['incr hits --max 7', 'the result would be out of bounds', 1],
        ['incr hits --by -8 --min 0', 'the result would be out of bounds', 1],
        ['incr hits --min 9 --max 8', '--min is greater than --max'],
        ['incr hits --max many', "--max needs a whole number, not 'many'"],
        ['incr page:1 --min 0', 'the value is not an integer', 1],
        ['unlock page:1 two', 'this token does not hold the lock', 1],
        ['unlock page:1', 'it needs KEY TOKEN'],
        ["mget hits ''", 'must not be empty'],
        ['limits --count 0', "--count needs a whole number from 1 on, not '0'"],
        ['del hits -n LONG', '--namespace needs a name of at most 64 bytes'],
        ['del hits --socket=', "--socket needs @name or an absolute path of at most 107 bytes, not ''"],
        ['del hits --socket blog.sock', "not 'blog.sock'"],
        ['del hits --socket @LONG', '--socket needs @name'],
        ['del hits --ini=', "--ini needs a file, not ''"],
        ['del hits -c missing.ini', 'cannot read missing.ini', 1],
        ['del hits -c /proc --socket SOCKET', '/proc has no php.ini', 1],

        ['set hits hello world', "set has too many arguments: it does not use 'world'"],
        ['incr hits -3', "it does not use '-3'"],
        ['sessions --end anne ben', "it does not use 'ben'"],
        ['set hits', 'set has too few arguments: it needs KEY VALUE'],
        ['del --prefix', 'it needs KEY...'],
        ['forget', 'it needs NODE...'],
        ['sessions --end', '--end needs a user'],
        ["del --prefix page: ''", 'the key must'],
        ['del hits LONG', 'the key must'],
        ["unblock ''", 'the client must'],

        ['save now', "it does not use 'now'"],
        ['export', 'it needs FILE'],
        ['export all.jsonl --replace', '--replace is not an option of export'],
        ['export all.jsonl --dry-run', '--dry-run is not an option of export'],
        ['export missing/all.jsonl', 'cannot create a file in ./missing', 1],
        ['export .', 'is a link, a folder or a device', 1],
        ['import missing.jsonl', 'cannot open ./missing.jsonl: No such file', 1],
        ['import php.ini --restart-drains', 'the file is no export', 1],
        ['import php.ini --only app:', '--only is only for an import from Redis'],
        ['import REDIS --kind lock', "--kind needs cache, keep or marker, not 'lock'"],
        ['import REDIS --laravel shop_session', '--laravel needs --sessions'],
        ['import REDIS --sessions app: --rename new:', '--sessions imports only sessions'],
        ['import REDIS/first', 'an address is redis://'],
        ['import REDIS/99', 'Redis says: ERR DB index is out of range', 1],
        ['import TLS --cert CERT --key PRIVATE', 'certificate verify failed', 1],
        ['import TLS --cacert CERT', 'pass --cert and --key', 1],
        ['import TLS --cacert missing.crt', 'cannot read --cacert missing.crt', 1],
        ['import TLS --key PRIVATE', '--key needs --cert'],
        ['import REDIS --cacert CERT', '--cacert needs an address with rediss://'],
        ['import php.ini --cert CERT', '--cert is only for an import from Redis'],
        ['import REDIS --back', '--back is not an option of import'],
        ['switch ephpm_kv', 'an address is redis://'],
    ];

    private static ?Server $server;
    private static ?RedisSourceServer $redis;
    /** A long-running script in the namespace `blog`. It runs each line of its input. @var resource */
    private static $blog;
    /** @var array<resource> */
    private static array $pipes = [];

    public static function setUpBeforeClass(): void
    {
        self::$server = new Server();
        self::$redis = new RedisSourceServer();
        self::$redis->client->mset(['hits' => '9', 'app:new' => 'n']);
        self::$server->command('-n', 'pair', 'set', 'session_pair:old:web1', '');
        $ini = self::$server->directory . '/php.ini';
        $loop = 'while ($code = fgets(STDIN)) echo json_encode(eval($code)), "\n";';
        $script = [PHP_BINARY, '-n', '-c', $ini, '-dephpm_kv.namespace=blog', '-r', $loop];
        self::$blog = proc_open($script, [['pipe', 'r'], ['pipe', 'w']], self::$pipes);
    }

    public static function tearDownAfterClass(): void
    {
        proc_close(self::$blog);
        self::$server = self::$redis = null;
    }

    /**
     * @dataProvider understood
     * @param array<string, ?string> $changes
     */
    public function testItUnderstands(string $line, string $pattern, array $changes = []): void
    {
        [$status, $output, $errors, $changed] = $this->type($line);
        $this->assertSame([0, $changes], [$status, $changed], $output . $errors);
        $this->assertMatchesRegularExpression("/$pattern/", $output);
    }

    /** @dataProvider refused */
    public function testItRefusesAndChangesNothing(string $line, string $cause, int $expected = 2): void
    {
        [$status, $output, $errors, $changed] = $this->type($line);
        $this->assertSame([$expected, '', []], [$status, $output, $changed], $errors);
        $this->assertStringContainsString($cause, $errors);
    }

    public function testItListsAndReleasesLocks(): void
    {
        $server = new Server();
        $pid = $server->run('ephpm_kv_lock("7", 0, holder: ephpm_kv_lock_token()); ephpm_kv_lock("job", 600, holder: "cron");
            ephpm_kv_lock("ex*", 600, holder: "anne"); ephpm_kv_lock("ex*", 600, 0, 2, "ben"); ephpm_kv_set("text", "x"); return getmypid();');
        $this->assertMatchesRegularExpression(
            "/^KEY +PLACE +HOLDER +TTL +TOKEN\n7 +0 +process $pid on this host +none +holder:\S+\nex\* +0 +anne +\d{3}s +anne\nex\* +1 +ben +\d{3}s +ben place:1\njob +0 +cron +\d{3}s +cron$/",
            $server->command('locks')[1],
        );
        $tokens = static fn(string $key): array => array_column(json_decode($server->command('locks', $key, '--json')[1], true), 'token');
        $this->assertSame([['cron'], ['anne', 'ben place:1'], []], array_map($tokens, ['job', 'ex*', 'e*']));
        $this->assertSame([0, "OK\n", ''], $server->command('unlock', 'ex*', 'ben place:1'));
        $this->assertSame(['anne'], $tokens('ex*'));
        $this->assertSame(["(integer) 1\n", -1], [$server->command('persist', 'job')[1], $server->run('return ephpm_kv_ttl("job");')]);
    }

    public function testItListsAndReleasesTheLocksOfFrameworks(): void
    {
        $server = new Server();
        $server->run('require "' . __DIR__ . '/ours.php"; require "Illuminate/autoload.php"; require "Symfony/Component/Lock/autoload.php";
            foreach ([null, "first place:1", str_repeat("o", 300)] as $name => $owner) (new Ephpm\Kv\Laravel\Store())->lock("job$name", 0, $owner)->get();
            (new Ephpm\Kv\Symfony\LockStore())->save(new Symfony\Component\Lock\Key("written"));
            (new Ephpm\Kv\Symfony\LockStore())->saveRead(new Symfony\Component\Lock\Key("read"));
            return ephpm_kv_set("page", "holder:anne", 600, "cache");');
        $locks = json_decode($server->command('locks', '--json')[1], true);
        $this->assertStringMatchesFormat('%sjob0 %sjob1 %sjob2 reader:%s symfony:lock:read symfony:lock:written', implode(' ', array_column($locks, 'key')));
        foreach ($locks as ['key' => $key, 'token' => $token]) {
            $this->assertSame([0, "OK\n", ''], $server->command('unlock', $key, $token));
        }
        $this->assertSame("no lock found\n", $server->command('locks')[1]);
        $server->run('return ephpm_kv_lock("session:" . str_repeat("a", 26), 600, holder: "anne");');
        $this->assertStringMatchesFormat("KEY%s\nsession:***%spass the whole key to see it\n", $server->command('locks')[1]);
    }

    public function testItBlocksANetworkUntilItIsUnblocked(): void
    {
        $server = new Server();
        $this->assertSame([0, "blocked for 600s in the namespace ''\n", ''], $server->command('block', '10.1.2.3/8', '600'));
        $this->assertMatchesRegularExpression('~^\d+s +by hand .*10\.0\.0\.0/8$~m', $server->command('bans')[1]);
        $this->assertStringContainsString("BANNED\n10.0.0.0/8", $server->command('unblock', '10.1.2.3')[1]);
        $this->assertSame([], $server->run('return ephpm_ratelimit_bans();'));
    }

    /**
     * @testWith ["ephpm_ratelimit.rules = 5/s", "refuses this line.*with -c"]
     *           ["php_admin_values[ephpm_ratelimit.rules] = 5/s", "refuses this line"]
     *           ["php_admin_flag[ephpm_ratelimit.rules] = 5/5m", "only on or off"]
     *           ["php_admin_flag[ephpm_ratelimit.count_preflights] = off", "no fault found"]
     *           ["env[EPHPM_KV_NODE_ID] = web1", "no fault found"]
     *           ["; ephpm_ratelimit.rules = 5/s", "no fault found"]
     */
    public function testCheckFindsTheLinesThatStopPhpFpm(string $line, string $pattern): void
    {
        file_put_contents(self::$server->directory . '/pool.conf', "[www]\n$line\n");
        $this->assertMatchesRegularExpression("/$pattern/", self::$server->shell('kv check pool.conf')[1]);
    }

    public function testClearingSaysWhichChangesAreLeft(): void
    {
        self::$server->shell('kv limit all off --client bob');
        $this->assertStringContainsString('changes left: 1', self::$server->shell('kv limit all --clear')[1]);
        $this->assertStringNotContainsString('left', self::$server->shell('kv limit --clear')[1]);
    }

    public function testItShowsDrains(): void
    {
        $server = new Server();
        $server->run('ephpm_kv_incr("views:a"); ephpm_kv_drain("views:", 0); ephpm_kv_incr("views:b"); ephpm_kv_drain("views:", 1);
            ephpm_kv_set("drain:pipe", "blocked");');
        $this->assertSame([0, "PREFIX  BATCH  KEYS  MARKS\nviews:  2      2     1\n", ''], $server->command('drains'));
    }

    public function testEveryOptionAndCommandHasItsRows(): void
    {
        $names = array_filter(array_merge(Tools\COMMON_OPTIONS, ...array_values(Tools\COMMANDS)), is_string(...));
        $options = [...array_map(static fn(string $name): string => "--$name", $names), ...array_keys(Tools\SHORT_OPTIONS)];
        $words = static fn(string ...$lines): array => preg_split('/[\s=,;:]+/', implode(' ', $lines));
        [$understood, $refused] = [$words(...array_keys(self::understood())), $words(...array_keys(self::refused()))];
        $this->assertContains('--prefix', $options);
        $this->assertSame([], array_diff($options, $understood), 'options without a row in UNDERSTOOD');
        $this->assertSame([], array_diff($options, $refused), 'options without a row in REFUSED');
        $this->assertSame([], array_diff($options, $words(self::$server->command('--help')[1])), 'options that --help lacks');
        $this->assertSame([], array_diff(array_keys(Tools\COMMANDS), $understood, $refused), 'commands without a row');
    }

    public function testTheVersionIsTheModulesAndNeedsNoModule(): void
    {
        $version = self::$server->run('return ephpm_kv_info()["version"];');
        $this->assertSame("ephpm-kv $version\n", Process::php('-n', Server::COMMAND, '--version'));
    }

    public static function understood(): array
    {
        return array_column(self::UNDERSTOOD, null, 0);
    }

    public static function refused(): array
    {
        return array_column(self::REFUSED, null, 0);
    }

    /** @return array{int, string, string, array<string, ?string>} the exit status, the output, the errors, and what has changed */
    private function type(string $line): array
    {
        $fill = 'ephpm_kv_flush_all(); foreach (%s as $key => $value) ephpm_kv_set((string)$key, $value);';
        self::inBlog(sprintf($fill, "['page:1' => 'post']"));
        self::$server->run(sprintf($fill, var_export(array_diff_key(self::KEYS, ['blog/page:1' => 0]), true)) . '
            ephpm_ratelimit("login:anne", 1, 3600, 1, "gcra"); ephpm_ratelimit("login:anne", 1, 3600, 1, "gcra");
            ini_set("session.save_handler", "ephpm_kv"); session_start(); $_SESSION["in"] = 1; ephpm_kv_session_user("anne");');
        $before = self::contents();
        $this->assertEquals(self::KEYS + ['limit of anne' => 'reached', 'session of anne' => 'open'], $before);
        $line = strtr($line, ['SOCKET' => self::$server->socket, 'LONG' => str_repeat('x', 1025)]);
        $line = strtr($line, [
            'REDIS' => self::$redis->address,
            'TLS' => self::$redis->tlsAddress,
            'CERT' => self::$redis->certificate,
            'PRIVATE' => self::$redis->key,
        ]);
        $result = self::$server->command(...str_replace("''", '', preg_split('/ /', $line, flags: PREG_SPLIT_NO_EMPTY)));
        $after = self::contents();
        $changed = array_diff_assoc($after, $before) + array_fill_keys(array_keys(array_diff_key($before, $after)), null);
        ksort($changed, SORT_STRING);
        return [...$result, $changed];
    }

    /** @return array<string, string> */
    private static function contents(): array
    {
        $read = '$all = []; foreach (ephpm_kv_keys() as $key) '
            . '$all[ltrim(ini_get("ephpm_kv.namespace") . "/$key", "/")] = ephpm_kv_get($key) . (ephpm_kv_ttl($key) < 0 ? "" : "+ttl");';
        return self::inBlog("$read return \$all;") + self::$server->run($read . 'return $all + array_filter([
            "limit of anne" => ephpm_ratelimit_peek("login:anne", 1, 3600, "gcra")["remaining"] ? null : "reached",
            "session of anne" => ephpm_kv_sessions()["users"] ? "open" : null,
        ]);');
    }

    private static function inBlog(string $code): mixed
    {
        fwrite(self::$pipes[0], "$code\n");
        return json_decode(fgets(self::$pipes[1]), true, flags: JSON_THROW_ON_ERROR);
    }
}
