<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Tools\Packing;
use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Container\Container;
use Illuminate\Redis\RedisManager;
use Illuminate\Session\CacheBasedSessionHandler;
use Illuminate\Session\Store;
use PHPUnit\Framework\TestCase;
use Symfony\Component\HttpFoundation\Session\Storage\Handler\RedisSessionHandler;

/**
 * `ephpm-kv import` from a real Redis, which the usual clients have filled.
 *
 * @group servers
 */
final class RedisImportTest extends TestCase
{
    use Elapsed;

    public function testStringsArriveAndTheRestIsReported(): void
    {
        [$host, $redis] = [new Server(['memory' => '32M']), new RedisSourceServer()];
        $redis->client->set('elsewhere', 'x');
        $redis->client->select(3);
        $redis->client->mset(array_combine(range(1, 1200), range(1, 1200)));
        $redis->client->mset(["\xff\r\n\0" => "\0\r\n\xfe", 'a*[b]:1' => '', 'axb:2' => '', 'sf_settings' => 'x']);
        $redis->client->setex('large', 900, str_repeat('x', 1 << 20));
        $redis->client->set(str_repeat('k', 1025), 'x');
        $redis->client->rPush('queue', 'job');
        $redis->client->hSet('user', 'name', 'anne');

        $host->command('import', "unix://$redis->socket?db=3", '--only', 'a*[b]:', '--rename', 'new:');
        $this->assertSame(['new:1'], $host->run('return ephpm_kv_keys();'));
        $said = $host->command('import', "$redis->address/3", '--only', 'axb:*')[1];
        $this->assertStringContainsString("no key begins with 'axb:*'", $said);
        [$status, $output] = $host->command('import', "$redis->address/3", '--json');
        $this->assertEquals([1, [
            'keys' => 1205,
            'kinds' => ['cache' => 5, 'counter' => 1200],
            'skipped' => ['of the Redis type list' => 1, 'of the Redis type hash' => 1],
            'failed' => ['the key must have 1 to 1,024 bytes' => 1],
            'notes' => ['this Redis also has keys in database 0'],
        ]], [$status, json_decode($output, true)]);
        $this->assertSame([1201, -1, '000d0afe', 1 << 20], $host->run('return [ephpm_kv_incr("1200"),
            ephpm_kv_ttl("7"), bin2hex(ephpm_kv_get("\xff\r\n\0")), ephpm_kv_strlen("large")];'));
        $this->assertLeftOf(900, $host->run('return ephpm_kv_ttl("large");'));
    }

    public function testVisitorsOfPhpredisAndSymfonyStayLoggedIn(): void
    {
        [$host, $redis] = [new Server(), new RedisSourceServer()];
        $ids = ['php' => md5('a'), 'symfony' => md5('b'), 'custom' => md5('c')];
        $host->script("session_id('$ids[php]');
            session_start(['save_handler' => 'redis', 'save_path' => 'unix://$redis->socket']);
            \$_SESSION['user'] = 'php';");
        $redis->client->set("PHPREDIS_SESSION:$ids[php]_LOCK", 'web1|7');
        foreach (['symfony' => [], 'custom' => ['prefix' => 'shop_']] as $user => $options) {
            (new RedisSessionHandler($redis->client, $options))->write($ids[$user], 'user|' . serialize($user));
        }
        $said = $host->command('import', $redis->address, '--kind', 'keep', '--replace')[1];
        $this->assertStringContainsString('skipped, sessions, which need --sessions "sf_s": 1', $said);
        $this->assertStringStartsWith("keys imported: 1\n  keep: 1\n", $said);
        foreach (['PHPREDIS_SESSION:' => "skipped, locks: 1\n", 'sf_s' => '', 'shop_' => ''] as $prefix => $rest) {
            $said = $host->command('import', $redis->address, '--sessions', $prefix)[1];
            $this->assertSame("keys imported: 1\n  session: 1\n$rest", $said);
        }
        foreach ($ids as $user => $id) {
            $this->assertSame(['user' => $user], $host->run("session_id('$id');
                session_start(['save_handler' => 'ephpm_kv', 'use_strict_mode' => 1]); return \$_SESSION;"));
        }
    }

    /**
     * @testWith ["SERIALIZER", "PHP", "PHP's serialize()"]
     *           ["SERIALIZER", "IGBINARY", "igbinary"]
     *           ["COMPRESSION", "ZSTD", "zstd"]
     *           ["COMPRESSION", "LZ4", "lz4"]
     *           ["COMPRESSION", "LZF", "lzf"]
     */
    public function testWhatPhpredisHasPackedIsNamed(string $option, string $choice, string $name): void
    {
        [$host, $redis] = [new Server(), new RedisSourceServer()];
        $plain = ['5', '', "\n", "\ttext", 'i:5', 'a:1:{ is text', "\x89PNG\r\n", '{"a":1}'];
        $this->assertSame([], array_filter($plain, Packing::of(...)));
        $redis->client->setOption(constant("Redis::OPT_$option"), constant("Redis::{$option}_$choice"));
        foreach ([5, 0.5, 'text', ['a' => 1], str_repeat('long ', 9000) . implode(range(1, 999))] as $value) {
            $redis->client->set('stock', $value);
            $this->assertSame($name, Packing::of($redis->client->rawCommand('GET', 'stock')));
        }
        $said = $host->command('import', $redis->address)[1];
        $this->assertStringContainsString("note: values such as that of 'stock' are packed with $name", $said);

        (new RedisSessionHandler($redis->client))->write($id = md5('a'), 'n|i:1;');
        $status = $host->command('import', $redis->address, '--sessions', 'sf_s')[0];
        $stored = $host->run("return ephpm_kv_get('session:{{$id}}');");
        $this->assertSame($choice === 'PHP' ? [0, 'n|i:1;'] : [1, null], [$status, $stored]);
    }

    public function testVisitorsOfLaravelStayLoggedIn(): void
    {
        [$host, $redis] = [new Server(), new RedisSourceServer()];
        $settings = ['options' => ['prefix' => 'shop_database_'], 'default' => ['host' => $redis->socket, 'port' => 0]];
        $cache = new Repository(new RedisStore(new RedisManager(new Container(), 'phpredis', $settings), 'shop_cache'));
        $cache->put(sha1('page'), 'no session', 60);
        $session = new Store('shop_session', new CacheBasedSessionHandler($cache, 120));
        $session->start();
        $session->put('user', 'anne');
        $session->save();

        $this->assertStringContainsString('of Laravel', $host->shell("kv import $redis->address --dry-run")[1]);
        $line = "kv import $redis->address --sessions shop_database_{$cache->getPrefix()}";
        $this->assertStringStartsWith("keys imported: 0\nFAILED, sessions of Laravel", $host->shell($line)[1]);
        $this->assertSame(
            [0, "keys imported: 1\n  session: 1\nskipped, no session id after the prefix: 1\n"],
            $host->shell("$line --laravel shop_session"),
        );
        $this->assertSame('anne', $host->script('require "' . __DIR__ . '/ours.php"; require "Illuminate/autoload.php";
            $handler = new Ephpm\Kv\Laravel\SessionHandler("shop_session", 7200, fn() => null);
            $session = new Illuminate\Session\Store("shop_session", $handler, "' . $session->getId() . '");
            $session->start();
            echo $session->get("user");'));
    }

    public function testThePasswordComesFromTheEnvironmentAndIsNeverShown(): void
    {
        [$host, $redis] = [new Server(), new RedisSourceServer()];
        $redis->client->mset(['hits' => '1', 'other' => '2']);
        $redis->client->rawCommand('ACL', 'SETUSER', 'reader', 'on', '>sesame2', '~*', '+@read');
        $redis->client->rawCommand('ACL', 'SETUSER', 'partial', 'on', '>sesame3', '~hits', '+@read');
        $redis->client->config('SET', 'requirepass', 'sesame');
        $cases = [
            ['', '', 1, 'needs a password'],
            ['', ':sesame@', 2, 'put the password into REDISCLI_AUTH'],
            ['sesame1', '', 1, 'has not accepted'],
            ['sesame3', 'partial@', 1, 'NOPERM'],
            ['sesame', '', 0, 'keys imported: 2'],
            ['sesame2', 'reader@', 0, 'exist already: 2'],
        ];
        foreach ($cases as [$password, $user, $status, $text]) {
            $address = str_replace('//', "//$user", $redis->address);
            [$ended, $said] = $host->shell("REDISCLI_AUTH=$password kv import $address");
            $this->assertSame($status, $ended, $said);
            $this->assertStringContainsString($text, $said);
            $this->assertStringNotContainsString('sesame', $said);
        }
    }
}
