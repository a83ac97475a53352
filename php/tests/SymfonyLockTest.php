<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Symfony\LockStore;
use PHPUnit\Framework\TestCase;
use Symfony\Component\Lock\Exception\LockConflictedException;
use Symfony\Component\Lock\LockFactory;

final class SymfonyLockTest extends TestCase
{
    public function testALockHasOneHolderUntilItsReleaseOrExpiry(): void
    {
        $locks = new LockFactory(new LockStore());
        [$first, $second] = [$locks->createLock('report'), $locks->createLock('report')];
        $this->assertSame([true, true, false], [$first->acquire(), $first->acquire(), $second->acquire()]);
        $second->release();
        $this->assertSame([true, false], [$first->isAcquired(), $second->isAcquired()]);
        $first->release();
        $this->assertTrue($second->acquire());
        $second->refresh(1);
        $this->assertSame([true, false], [$first->acquire(blocking: true), $second->isAcquired()]);
        $this->expectException(LockConflictedException::class);
        $second->refresh();
    }
}
