<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\Provider;
use Illuminate\Config\Repository;
use Illuminate\Cookie\CookieJar;
use Illuminate\Database\DatabaseServiceProvider;
use Illuminate\Foundation\Application;
use Illuminate\Session\SessionServiceProvider;
use PHPUnit\Framework\TestCase;

/** Pairs with other drivers than Redis, which `tests/fpm/session_switch` has. */
final class LaravelSessionPairTest extends TestCase
{
    public function testTheDatabaseGetsARegeneratedSession(): void
    {
        $app = self::app('ephpm_kv+database');
        $app['db']->statement('CREATE TABLE sessions (id PRIMARY KEY, payload, last_activity)');
        $session = $app['session']->driver();
        $session->start();
        $session->put('user', 'anne');
        $session->save();
        $session->migrate(true);
        $session->save();
        $this->assertSame([$session->getId()], $app['db']->table('sessions')->pluck('id')->all());
        foreach (['database', 'ephpm_kv'] as $driver) {
            $stored = $app['session']->driver($driver)->getHandler()->read($session->getId());
            $this->assertStringContainsString('anne', $stored);
        }
    }

    public function testCookiesAreRefused(): void
    {
        $this->expectExceptionMessage('cannot pair ephpm_kv with cookie');
        self::app('cookie+ephpm_kv')['session']->driver();
    }

    private static function app(string $driver): Application
    {
        $database = ['driver' => 'sqlite', 'database' => ':memory:'];
        $app = new Application();
        $app->instance('cookie', new CookieJar());
        $app->instance('config', new Repository([
            'database' => ['default' => 'main', 'connections' => ['main' => $database]],
            'session' => ['driver' => $driver, 'cookie' => 'pair', 'lifetime' => 120, 'table' => 'sessions'],
        ]));
        $app->register(DatabaseServiceProvider::class);
        array_map($app->register(...), [SessionServiceProvider::class, Provider::class]);
        // The database driver would ask for a guard, which is only an alias here.
        (fn(): array => $this->aliases = [])->call($app);
        return $app;
    }
}
