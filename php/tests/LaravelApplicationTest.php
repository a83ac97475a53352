<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\Provider;
use Ephpm\Kv\Laravel\RateLimiter;
use Ephpm\Kv\Laravel\SessionHandler;
use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Cache\Events\CacheHit;
use Illuminate\Cache\Events\KeyForgotten;
use Illuminate\Config\Repository;
use Illuminate\Contracts\Cache\CanFlushLocks;
use Illuminate\Foundation\Application;
use Illuminate\Session\SessionServiceProvider;
use PHPUnit\Framework\TestCase;

final class LaravelApplicationTest extends TestCase
{
    use Elapsed;

    private const LIMITER = \Illuminate\Cache\RateLimiter::class;

    /** The cache provider is deferred, as in every application. */
    private static function app(string $prefix, string $store = 'ephpm_kv'): Application
    {
        $app = new Application();
        $app->instance('config', new Repository([
            'cache' => ['default' => $store, 'prefix' => $prefix, 'stores' => ['array' => ['driver' => 'array']]],
            'session' => ['driver' => 'ephpm_kv', 'cookie' => $prefix, 'lifetime' => '120'],
        ]));
        array_map($app->register(...), [SessionServiceProvider::class, Provider::class]);
        $app->addDeferredServices(array_fill_keys(['cache', self::LIMITER], CacheServiceProvider::class));
        return $app;
    }

    public function testTheLimiterIsOursOnlyOverOurStore(): void
    {
        $this->assertSame(self::LIMITER, self::app('a-', 'array')[self::LIMITER]::class);
        [$shop, $blog] = [self::app('shop-')[self::LIMITER], self::app('blog-')[self::LIMITER]];
        $this->assertInstanceOf(RateLimiter::class, $shop);
        foreach (['date' => now()->addMinutes(15), 'interval' => new \DateInterval('PT15M'), str_repeat('é', 2000) => '900'] as $key => $decay) {
            $this->assertSame([1, true, 0], [$shop->hit($key, $decay), $shop->tooManyAttempts($key, 1), $blog->attempts($key)]);
            $this->assertLeftOf(900, $shop->availableIn($key));
        }
        $laravels = new (self::LIMITER)(self::app('shop-')['cache']->store());
        $this->assertSame([true, 2], [$laravels->tooManyAttempts('date', 1), $laravels->hit('date')]);
    }

    /** @dataProvider sums */
    public function testAnIncrementGivesTheRightSumOrChangesNothing(mixed $value, mixed $amount, int|float|false $sum): void
    {
        $plain = self::app('numbers-')['cache']->store();
        foreach ([$plain, $plain->tags('a')] as $cache) {
            $cache->put('n', $value, 60);
            $this->assertSame([$sum, $sum === false ? $value : $sum], [$cache->increment('n', $amount), $cache->get('n')]);
        }
        $this->assertLeftOf(60, ephpm_kv_ttl($plain->name('n')));
    }

    public static function sums(): array
    {
        return [
            ['5', 1, 6], [5.0, 1, 6], [5, '2', 7], [5, 2.0, 7], [5, true, 6], [' 007', '1e2', 107],
            [10.75, 1, 11.75], ['19.5', 5, 24.5], [10, 0.25, 10.25], [10, '-1.5', 8.5], [10.75, 0.25, 11], [0.5, -0.5, 0], [0.5, 0, 0.5],
            ['9007199254740993', 1, 9007199254740994], [PHP_INT_MAX - 1, 1.0, PHP_INT_MAX],
            ['five', 1, false], [[1], 1, false], [true, 1, false], [5, 'five', false], [5, '3 apples', false], [5, [1], false],
            [INF, 1, false], [5, INF, false], [5, NAN, false], [PHP_INT_MAX, 1, false], [PHP_INT_MIN, -1, false], [5, 1e30, false],
            [5, '9223372036854775808', false], ['12345678901234567.5', 1, false], [9007199254740993, 0.5, false], [1e15, 0.01, false],
        ];
    }

    public function testADecrementIsTheOppositeOfAnIncrement(): void
    {
        $cache = self::app('less-')['cache']->store();
        $this->assertSame([-0.5, -2, false, false, -2], [
            $cache->decrement('n', 0.5), $cache->decrement('n', '1.5'),
            $cache->decrement('n', 'x'), $cache->decrement('n', PHP_INT_MIN), $cache->get('n'),
        ]);
        $this->assertSame(-1, ephpm_kv_ttl($cache->name('n')));
        ephpm_kv_set($cache->name('n'), '10.75');
        $this->assertSame([10.75, 9.75], [$cache->get('n'), $cache->decrement('n')]);
    }

    public function testAPullFiresLaravelsEventsAndKeepsALaterValue(): void
    {
        $app = self::app('pull-');
        foreach ([$app['cache']->store(), $app['cache']->tags('a', 'b')] as $cache) {
            $seen = [];
            $app['events']->listen([CacheHit::class, KeyForgotten::class], static function (object $event) use (&$seen, $cache): void {
                $seen[] = [$event::class, $event->key];
                $event instanceof CacheHit && $cache->put('k', 'later', 60);
            });
            $cache->put('k', false, 60);
            $this->assertSame([false, [[CacheHit::class, 'k'], [KeyForgotten::class, 'k']]], [$cache->pull('k', 'none'), $seen]);
            array_map($app['events']->forget(...), [CacheHit::class, KeyForgotten::class]);
            $this->assertSame(['later', 'none'], [$cache->pull('k'), $cache->pull('k', static fn(): string => 'none')]);
        }
    }

    public function testOnlyAllowedClassesAreRead(): void
    {
        $app = self::app('classes-');
        $app['config']->set('cache.serializable_classes', false);
        $app['cache']->put('object', new \stdClass(), new \DateTime('2099-01-01'));
        $this->assertInstanceOf(\__PHP_Incomplete_Class::class, $app['cache']->get('object'));
    }

    public function testLocksAreRefreshedAndFlushed(): void
    {
        $store = self::app('locks-')['cache']->getStore();
        $this->assertInstanceOf(CanFlushLocks::class, $store);
        $lock = $store->lock('report', 600);
        $this->assertSame([null, false, true], [(fn() => $this->getCurrentOwner())->call($lock), $lock->refresh(), $lock->get()]);
        $this->assertSame([true, false], [$store->restoreLock('report', $lock->owner())->refresh(99), $store->lock('report')->refresh(5)]);
        $this->assertLeftOf(99, ephpm_kv_ttl('locks-lock:report'));
        $store->forever('kept', 1);
        $this->assertSame([true, true, 1], [$store->flushLocks(), $store->lock('report', PHP_INT_MAX)->get(), $store->get('kept')]);
    }

    public function testASessionOutlivesTheCacheAndBelongsToOneApplication(): void
    {
        $visit = static function (string $name): int {
            $session = ($app = self::app($name))['session']->driver();
            $session->setId(str_repeat('a', 40));
            $session->start();
            $session->increment('visits');
            $session->save();
            $app['cache']->flush();
            return $session->get('visits');
        };
        $this->assertSame([1, 2, 1], array_map($visit, ['one', 'one', 'other']));
    }

    public function testAnOperatorEndsTheSessionsOfAUser(): void
    {
        $handler = new SessionHandler('shop', 60, static fn(): int => 42);
        $this->assertTrue($handler->write('id', 'in'));
        if (extension_loaded('ephpm_kv')) {
            ($slow = clone $handler)->read('id');
            $this->assertSame([1, false, ''], [ephpm_kv_end_sessions('42'), $handler->write('id', 'still in'), $handler->read('id')]);
            $this->assertFalse($slow->write('id', 'still in'));
        }
        $this->assertSame([true, 'again'], [$handler->write('id', 'again'), $handler->read('id')]);
    }
}
