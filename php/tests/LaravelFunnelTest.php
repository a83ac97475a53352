<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\Repository;
use Ephpm\Kv\Laravel\Store;
use Illuminate\Cache\Limiters\LimiterTimeoutException;
use PHPUnit\Framework\TestCase;

final class LaravelFunnelTest extends TestCase
{
    private Repository $cache;

    protected function setUp(): void
    {
        $this->cache = new Repository(new Store(uniqid()));
    }

    public function testItLetsItsLimitInAndFreesThePlaces(): void
    {
        $this->assertSame([3, 3, 1, 0], array_map($this->room(...), [3, 3, 1, 0]));
        $this->assertSame([false, null], [$this->funnel(2)->then(fn() => false), $this->funnel(1001)->then(fn() => null)]);
    }

    public function testItCountsTheHoldersOfLaravelsOwnFunnel(): void
    {
        $this->cache->lock('export3', 60)->get();
        $this->assertSame(2, $this->room(3));
        $this->assertFalse($this->funnel(1)->then(fn() => $this->cache->lock('export1')->get()));
    }

    public function testALoweredLimitCountsTheHoldersFromBefore(): void
    {
        $rooms = fn(): array => array_map($this->room(...), [1, 2, 3]);
        $this->assertSame([0, 0, 1], $this->funnel(50)->then(fn() => $this->funnel(50)->then($rooms)));
    }

    public function testAnExceptionFreesThePlace(): void
    {
        try {
            $this->funnel(1)->then(fn() => $this->funnel(1)->then(fn() => $this->fail('two holders')));
            $this->fail('no timeout');
        } catch (LimiterTimeoutException) {
            $this->assertSame(1, $this->room(1));
        }
    }

    public function testAFlushOfLocksFreesAllPlaces(): void
    {
        $flush = fn(): array => [$this->cache->getStore()->flushLocks(), $this->room(2)];
        $this->assertSame([true, 2], $this->funnel(2)->then(fn() => $this->funnel(2)->then($flush)));
    }

    private function funnel(int $limit): object
    {
        $funnel = $this->cache->funnel('export');
        [$funnel->maxLocks, $funnel->timeout] = [$limit, 0];
        return $funnel;
    }

    /** How many callers get in at once, up to 9. */
    private function room(int $limit, int $inside = 0): int
    {
        return $inside === 9 ? 9 : $this->funnel($limit)->then(fn(): int => $this->room($limit, $inside + 1), fn(): int => $inside);
    }
}
