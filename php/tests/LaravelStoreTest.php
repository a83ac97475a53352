<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\Provider;
use Ephpm\Kv\Laravel\RateLimiter;
use Ephpm\Kv\Laravel\Store;
use Illuminate\Cache\CacheManager;
use Illuminate\Cache\Repository;
use Illuminate\Config\Repository as Config;
use Illuminate\Container\Container;
use PHPUnit\Framework\TestCase;

/** Laravel's own cache manager and repository, with our driver. */
final class LaravelStoreTest extends TestCase
{
    use Elapsed;

    private Container $app;
    private Repository $cache;

    protected function setUp(): void
    {
        $this->app = new Container();
        $this->app->instance('config', new Config(['cache' => [
            'default' => 'cluster', 'prefix' => 'app:', 'stores' => ['cluster' => ['driver' => 'ephpm_kv']],
        ]]));
        $this->app->singleton('cache', fn($app) => new CacheManager($app));
        (new Provider($this->app))->register();
        $this->cache = $this->app->make('cache')->store();
        $this->cache->flush();
    }

    public function testValuesKeepTheirTypes(): void
    {
        $this->assertInstanceOf(Store::class, $this->cache->getStore());
        $values = ['int' => 5, 'text' => '5', 'float' => 1.5, 'no' => false, 'list' => [1, ['a' => null]], 'date' => new \DateTime('@7')];
        $this->assertTrue($this->cache->putMany($values, 60));
        $this->assertEquals($values, $this->cache->many(array_keys($values)));
        $this->assertSame(['5', 1.5, false], [$this->cache->get('text'), $this->cache->get('float'), $this->cache->get('no')]);
        $this->assertSame('computed', $this->cache->remember('new', 60, fn() => 'computed'));
        $this->assertSame(['computed', null], [$this->cache->pull('new'), $this->cache->get('new')]);
        $this->assertFalse($this->cache->put('long', str_repeat('x', 2 << 20), 60));
    }

    public function testCountingAddingAndForgetting(): void
    {
        $this->assertSame([1, 6, 4], [$this->cache->increment('n'), $this->cache->increment('n', 5), $this->cache->decrement('n', 2)]);
        $this->assertSame([true, false, 1], [$this->cache->add('once', 1, 60), $this->cache->add('once', 2, 60), $this->cache->get('once')]);
        $this->assertSame([true, false], [$this->cache->forget('once'), $this->cache->has('once')]);
        $this->assertTrue($this->cache->getStore()->touch('n', 60));
        $this->assertLeftOf(60, ephpm_kv_ttl($this->name('n')));
        $this->cache->put('gone', 1, -1);
        $this->assertNull($this->cache->get('gone'));
    }

    public function testAFlushLeavesOthersAndTagsWork(): void
    {
        ephpm_kv_set('not ours', 'stays');
        $this->cache->tags(['people', 'artists'])->put('John', 'sings', 60);
        $this->cache->tags(['people'])->put('Anne', 'paints', 60);
        $this->cache->tags('artists')->flush();
        $this->assertSame([null, 'paints'], [
            $this->cache->tags(['people', 'artists'])->get('John'), $this->cache->tags(['people'])->get('Anne'),
        ]);
        $this->cache->forever('key', 1);
        $this->assertTrue($this->cache->flush());
        $this->assertSame([null, 'stays'], [$this->cache->get('key'), ephpm_kv_get('not ours')]);
    }

    public function testALockHasOneHolder(): void
    {
        $lock = $this->cache->lock('report', 600);
        $this->assertTrue($lock->get());
        $this->assertFalse($this->cache->lock('report', 600)->get());
        $this->assertFalse($this->cache->lock('report', 600)->release(), 'only its owner releases it');
        $this->assertTrue($this->cache->restoreLock('report', $lock->owner())->release());
        $this->assertSame('done', $this->cache->lock('report', 600)->get(fn() => 'done'));
        $lock->get();
        $this->cache->lock('report')->forceRelease();
        $this->assertTrue($this->cache->lock('report', 600)->get());
        $this->cache->lock('report')->forceRelease();
    }

    public function testALockStoresAnyOwnerAsOlderReleasesDo(): void
    {
        foreach (['anne', '', '7', 'first place:1', str_repeat('x', 300)] as $owner) {
            $this->assertSame([true, $owner], [$this->cache->lock('owned', 60, $owner)->block(1), ephpm_kv_get('app:lock:owned')]);
            $restored = $this->cache->restoreLock('owned', $owner);
            $this->assertSame([true, true], [$restored->refresh(60), $restored->release()]);
        }
    }

    public function testAFailedWriteOfManyKeepsTheOthersAndNoOlderValue(): void
    {
        $this->iniSet('error_log', '/dev/null');
        $this->assertTrue($this->cache->putMany(['a' => 'older', 'b' => 'older'], 60));
        $this->assertFalse($this->cache->putMany(['a' => str_repeat('x', 2 << 20), 'b' => 'newer'], 60));
        $this->assertSame(['a' => null, 'b' => 'newer'], $this->cache->many(['a', 'b']));
    }

    public function testALockAroundACallbackKeepsItsOwner(): void
    {
        $lock = $this->cache->lock('export', 600);
        $this->assertSame([false, true], $lock->block(1, fn() => [
            $this->cache->lock('export', 600)->release(),
            $this->cache->restoreLock('export', $lock->owner())->release(),
        ]));
    }

    public function testOnlyALockAroundACallbackEndsWithItsProcess(): void
    {
        $child = pcntl_fork();
        if ($child === 0) {
            $this->cache->lock('for a job', 60)->get();
            $this->cache->lock('around', 60)->get(fn() => exec('kill -9 ' . getmypid()));
        }
        pcntl_waitpid($child, $status);
        $this->assertSame('free', $this->cache->lock('around', 60)->get(fn() => 'free'));
        // The polyfill shares nothing with another process.
        $this->assertSame(!extension_loaded('ephpm_kv'), $this->cache->lock('for a job', 60)->get(fn() => true));
    }

    public function testRememberWithWarmthComputesUnderTheLock(): void
    {
        // The macro stands in for the method of Laravel 13.
        Repository::macro('rememberWithWarmth', fn($key, $ttl, $compute) => [$compute(), false]);
        $isLocked = fn(): bool => ephpm_kv_exists('computing:' . $this->name('warm'));
        $this->assertSame([[true, false], false], [$this->cache->rememberWithWarmth('warm', 60, $isLocked), $isLocked()]);
    }

    public function testLocksWaitForATakeover(): void
    {
        $said = shell_exec(escapeshellarg(PHP_BINARY) . ' ' . escapeshellarg(__DIR__ . '/takeover.php'));
        $this->assertSame([
            'get' => [true, 2], 'held by another' => [false, 0], 'refresh' => [true, 2], 'release by another' => [false, 0],
            'release' => [true, 2], 'add' => [true, 2], 'no quorum' => [false, 5], 'still none' => [false, 0], 'later' => [true, 2],
        ], json_decode($said, true), $said);
    }

    public function testTheRateLimiterIsOurs(): void
    {
        $limiter = $this->app->make(\Illuminate\Cache\RateLimiter::class);
        $this->assertInstanceOf(RateLimiter::class, $limiter);
        $limiter->for('api', fn() => 'a limit');
        $this->assertSame('a limit', $this->app->make(\Illuminate\Cache\RateLimiter::class)->limiter('api')());
    }

    private function name(string $key): string
    {
        return 'app:' . (ephpm_kv_get('app:generation') ?? '0') . ":$key";
    }
}
