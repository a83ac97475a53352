<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Symfony\SemaphoreStore;
use PHPUnit\Framework\TestCase;
use Symfony\Component\Semaphore\Exception\InvalidArgumentException;
use Symfony\Component\Semaphore\Exception\SemaphoreExpiredException;
use Symfony\Component\Semaphore\Key;
use Symfony\Component\Semaphore\SemaphoreFactory;

final class SymfonySemaphoreTest extends TestCase
{
    public function testAWeightTakesAllItsPlacesOrNone(): void
    {
        $semaphores = new SemaphoreFactory(new SemaphoreStore());
        [$three, $other, $two, $one] = array_map(fn(int $weight) => $semaphores->createSemaphore(str_repeat('{long}', 300), 5, $weight), [3, 3, 2, 1]);
        $this->assertSame([true, true, false, true, false], array_map(fn($it) => $it->acquire(), [$three, $three, $other, $two, $one]));
        $this->assertSame([true, false], [$three->isAcquired(), $other->isAcquired()]);
        $three->release();
        $this->assertSame([false, true], [$three->isAcquired(), $other->acquire()]);
    }

    public function testALoweredLimitCountsTheHoldersFromBefore(): void
    {
        $semaphores = new SemaphoreFactory(new SemaphoreStore());
        [$early, $late] = [$semaphores->createSemaphore('lowered', 9, 7), $semaphores->createSemaphore('lowered', 9, 2)];
        [$early->acquire(), $late->acquire(), $early->release()];
        $fits = fn(int $limit, int $weight): bool => $semaphores->createSemaphore('lowered', $limit, $weight)->acquire();
        $this->assertSame([false, false, false, true], [$fits(1, 1), $fits(2, 1), $fits(3, 2), $fits(3, 1)]);
    }

    public function testASerializedKeyRefreshesItsPlacesUntilTheyExpire(): void
    {
        $store = new SemaphoreStore();
        $store->save($key = new Key('passed', 2, 2), 60);
        $store->putOffExpiration(unserialize(serialize($key)), 0.01);
        usleep(50_000);
        $store->save(new Key('passed', 2, 2), 60);
        $this->assertFalse($store->exists($key));
        $this->expectException(SemaphoreExpiredException::class);
        $store->putOffExpiration($key, 60);
    }

    /**
     * @testWith [1001, 60]
     *           [1, 0]
     */
    public function testALimitOrTtlOutOfRangeThrows(int $limit, int $ttl): void
    {
        $this->expectException(InvalidArgumentException::class);
        (new SemaphoreStore())->save(new Key('wrong', $limit), $ttl);
    }
}
