<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Tools\Comparison;
use PHPUnit\Framework\TestCase;

/**
 * What an operator learns during a switch of sessions from a real Redis.
 *
 * @group servers
 */
final class SwitchTest extends TestCase
{
    private const FAILURES = 'ephpm_kv_session_secondary_failures_total';

    private Server $host;
    private RedisSourceServer $redis;

    protected function setUp(): void
    {
        [$this->host, $this->redis] = [new Server(['node_id' => 'web1']), new RedisSourceServer()];
    }

    protected function tearDown(): void
    {
        unset($this->host, $this->redis);
    }

    public function testEachStepIsSafeOnlyAfterTheOneBefore(): void
    {
        $this->visit('redis', 'anne');
        $this->assertVerdict('NOT SAFE.*\n- no request has used both stores');
        $this->visit('redis+ephpm_kv', 'ben');
        $this->assertVerdict('NOT SAFE to make ephpm_kv the primary\n- 1 session only in Redis[^\n]*$');
        $this->assertStringContainsString('name the address of Redis', $this->host->command('switch')[1]);
        $this->visit('redis+ephpm_kv', 'anne');
        $this->assertVerdict('safe to make ephpm_kv the primary$');
        $this->visit('ephpm_kv+redis', 'anne');
        $this->assertVerdict('NOT SAFE.*\n- the primaries differ');
        $this->forgetPrimary('old');
        $this->assertVerdict('the sessions are not compared.*\nsafe to drop the old store$');
        $this->assertVerdict('safe to make the old store the primary$', '--back');

        $this->visit('ephpm_kv+redis', 'ben', 'ephpm_kv_session_user("ben");');
        $this->host->command('sessions', '--end', 'ben');
        $this->forgetPrimary('ephpm_kv');
        $this->visit('redis+ephpm_kv', 'anne');
        $this->assertVerdict('NOT SAFE to drop ephpm_kv\n- 1 session ended only in ephpm_kv', '--back');
        $this->visit('redis+ephpm_kv', 'ben');
        $this->assertVerdict('safe to drop ephpm_kv$', '--back');
    }

    public function testSessionsThatDoNotFitAreFound(): void
    {
        $this->visit('redis+ephpm_kv', 'anne', 'for ($n = 0; $n < 100; $n++) {
            session_regenerate_id(); $_SESSION["cart"] = str_repeat("x", 100_000); }');
        $this->assertVerdict('NOT SAFE.*\n- \d+ sessions only in Redis.*ephpm_kv\.memory');
    }

    public function testAFailedSecondaryIsCountedAndFound(): void
    {
        $this->visit('redis+ephpm_kv', 'anne');
        $this->assertSame(0, $this->failures());
        $this->visit('redis+ephpm_kv', 'anne', '$_SESSION["cart"] = str_repeat("x", 2 << 20);');
        $this->assertSame(1, $this->failures());
        $this->assertVerdict('NOT SAFE.*\n- 1 session with other data');
        $this->assertStringContainsString('sessions has failed 1 time', $this->host->command('status')[1]);
    }

    public function testASecondApplicationInTheNamespaceIsLoggedAndFound(): void
    {
        $this->assertSame('', $this->visit('redis+ephpm_kv', 'anne'));
        $this->assertSame('', $this->visit('redis+ephpm_kv', 'anne', options: '?timeout=2'));
        $said = $this->visit('redis+ephpm_kv', 'ben', options: '?prefix=office:');
        $this->assertStringContainsString('give each application its own ephpm_kv.namespace', $said);
        $this->assertVerdict('NOT SAFE.*\n- 1 session only in ephpm_kv.*another application');
    }

    public function testThePairOfLaravelReportsToo(): void
    {
        $visit = fn(string $cart): string => $this->host->script('require "' . __DIR__ . '/ours.php";
            require "Illuminate/autoload.php";
            $settings = ["default" => ["host" => "' . $this->redis->socket . '", "port" => 0]];
            $redis = new Illuminate\Redis\RedisManager(new Illuminate\Container\Container(), "phpredis", $settings);
            $cache = new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis, "shop"));
            $old = new Illuminate\Session\CacheBasedSessionHandler($cache, 120);
            $ours = new Ephpm\Kv\Laravel\SessionHandler("cookie", 7200, fn() => "anne");
            $pair = new Ephpm\Kv\Laravel\PairedSessionHandler($ours, $old, false);
            $session = tap(new Illuminate\Session\Store("cookie", $pair))->start();
            $session->put("cart", ' . $cart . ');
            $session->save();');
        $options = ['--sessions', 'shop:', '--laravel', 'cookie'];
        $visit('"book"');
        $this->assertVerdict("Redis has 1 session .*\nsafe to make ephpm_kv the primary$", ...$options);
        $this->assertVerdict('NOT SAFE.*\n- no session is compared');
        $visit('str_repeat("x", 2 << 20)');
        $this->assertSame(1, $this->failures());
        $this->assertVerdict('NOT SAFE.*\n- 1 session only in Redis', ...$options);
    }

    /**
     * Each letter is the data at one read, and `-` is no session.
     *
     * @testWith ["abbb", null]
     *           ["abbc", null]
     *           ["abcd", null]
     *           ["-aaa", null]
     *           ["a---", null]
     *           ["-a--", null]
     *           ["axbx", "different"]
     *           ["a-b-", "missing"]
     *           ["-a-b", "extra"]
     */
    public function testOnlyALastingDifferenceCounts(string $reads, ?string $expected): void
    {
        $reads = array_map(static fn(string $it): ?string => $it === '-' ? null : $it, str_split($reads));
        $this->assertSame($expected, Comparison::between(...$reads));
    }

    /**
     * @testWith ["redis+ephpm_kv", "tcp://a?database=1", "tcp://a?database=2&auth=sesame", "", 1]
     *           ["ephpm_kv+redis", "tcp://a", "tcp://a?prefix=office", "", 1]
     *           ["ephpm_kv", "/srv/shop", "/srv/$pool", "", 1]
     *           ["ephpm_kv", "tcp://a", "tcp://b", "", 1]
     *           ["ephpm_kv", "tcp://a", "tcp://b", "office", 0]
     *           ["ephpm_kv", "tcp://a?timeout=1&database=0", "tcp://a?auth=sesame", "", 0]
     *           ["files", "/srv/shop", "/srv/office", "", 0]
     */
    public function testCheckFindsPoolsThatOnlyTheirPathKeepsApart(
        string $handler,
        string $shop,
        string $office,
        string $namespace,
        int $faults,
    ): void {
        file_put_contents("{$this->host->directory}/php.ini", "session.save_path=\"$shop\"\n", FILE_APPEND);
        file_put_contents("{$this->host->directory}/pool.conf", <<<END
            [shop]
            php_value[session.save_handler] = $handler
            [office]
            php_admin_value[session.save_handler] = $handler
            php_admin_value[session.save_path] = "$office"
            php_admin_value[ephpm_kv.namespace] = "$namespace"
            END);
        $said = $this->host->shell('kv check pool.conf')[1];
        $this->assertSame($faults, substr_count($said, 'WRONG: the pools shop and office differ'), $said);
        $this->assertStringNotContainsString('sesame', $said);
    }

    public function testAPollOnAnyHostSeesTheLastWriteAndRenewsNothing(): void
    {
        $hosts = Server::threeHosts(['session_read_renews' => 0]);
        $start = 'session_start(["save_handler" => "ephpm_kv", "use_cookies" => 0] + ';
        foreach (range(1, 30) as $n) {
            $id = 'session_id("' . $n % 6 . '");';
            $hosts[1]->run("$id $start ['gc_maxlifetime' => 100]); \$_SESSION['n'] = $n; session_write_close();");
            $this->assertSame([$n, true], $hosts[0]->run("$id $start ['read_and_close' => 1, 'gc_maxlifetime' => 9000]);
                return [\$_SESSION['n'], ephpm_kv_ttl('session:{' . session_id() . '}') <= 100];"));
        }
        $hosts[2]->kill();
        foreach (range(25, 30) as $n) {
            $this->assertSame($n, $hosts[0]->run('session_id("' . $n % 6 . "\"); $start ['read_and_close' => 1]);
                return \$_SESSION['n'];"));
        }
    }

    public function testTheCommandNamesThePrimaryOfEachHost(): void
    {
        $hosts = Server::threeHosts();
        $hosts[1]->run('ephpm_kv_session_pair(false);');
        $hosts[2]->run('ephpm_kv_session_pair(true);');
        Server::await(
            '/^the old store .* on web2\nephpm_kv .* on web3\nno request .* on web1.*\nNOT SAFE.*\n- the primaries/',
            static fn(): string => $hosts[0]->command('switch')[1],
        );
        $this->assertSame(1, $hosts[0]->command('switch', $this->redis->address)[0]);
    }

    /** Returns what PHP has logged. */
    private function visit(string $stores, string $user, string $code = '', string $options = ''): string
    {
        return $this->host->script("ob_start(); session_id(md5('$user'));
            session_start(['save_handler' => '$stores', 'save_path' => 'unix://{$this->redis->socket}$options']);
            \$_SESSION['user'] = '$user'; $code");
    }

    /** As after a minute. */
    private function forgetPrimary(string $store): void
    {
        $this->assertSame(1, $this->host->run("return ephpm_kv_del_prefix('session_pair:$store:');"));
    }

    private function failures(): int
    {
        preg_match('/^' . self::FAILURES . ' (\d+)/m', $this->host->run('return ephpm_kv_metrics();'), $sample);
        return (int) $sample[1];
    }

    private function assertVerdict(string $pattern, string ...$options): void
    {
        [$status, $output, $errors] = $this->host->command('switch', $this->redis->address, ...$options);
        $this->assertMatchesRegularExpression("/^$pattern/mD", $output, $errors);
        $this->assertSame((int) str_contains($pattern, 'NOT SAFE'), $status);
    }
}
