<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Symfony\LockStore;
use PHPUnit\Framework\TestCase;
use Symfony\Component\Lock\Exception\LockConflictedException;
use Symfony\Component\Lock\Exception\LockExpiredException;
use Symfony\Component\Lock\Key;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\LockInterface;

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
        self::shorten($second);
        $this->assertSame([true, false], [$first->acquire(blocking: true), $second->isAcquired()]);
        $this->expectException(LockConflictedException::class);
        $second->refresh();
    }

    public function testReadersShareALockAndTheLastOneCanBecomeItsWriter(): void
    {
        [$first, $second, $writer] = array_map((new LockFactory(new LockStore()))->createLock(...), array_fill(0, 3, 'catalog'));
        $this->assertSame([true, true, false, false], [$first->acquireRead(), $second->acquireRead(), $writer->acquire(), $first->acquire()]);
        $this->assertSame([true, true, false], [$first->isAcquired(), $second->isAcquired(), $writer->isAcquired()]);
        $second->release();
        $this->assertSame([false, true, false], [$writer->acquire(), $first->acquire(), $second->acquireRead()]);
        $this->assertSame([true, false, true], [$first->acquireRead(), $writer->acquire(), $second->acquireRead()]);
        [$first->release(), $second->release()];
        $this->assertSame([], ephpm_kv_keys('*symfony:lock:catalog*'));
    }

    public function testEachReaderHasItsOwnTtl(): void
    {
        [$dead, $live, $writer] = array_map((new LockFactory(new LockStore()))->createLock(...), array_fill(0, 3, 'prices'));
        [$live->acquireRead(), $dead->acquireRead(), self::shorten($dead)];
        $this->assertGreaterThan(200, ephpm_kv_ttl('symfony:lock:prices'));
        $this->assertSame([true, false, false], [$live->acquire(blocking: true), $dead->isAcquired(), $writer->acquire()]);
        $this->expectException(LockConflictedException::class);
        $dead->refresh();
    }

    public function testItSharesLocksAndKeysWithRelease020(): void
    {
        $store = new LockStore('old:');
        $store->saveRead($reader = new Key('job'));
        $this->assertFalse(ephpm_kv_setnx('old:job', '42', 60));
        $store->delete(unserialize(serialize($reader)));
        $this->assertTrue(ephpm_kv_setnx('old:job', '42', 60));
        $this->assertFalse((new LockFactory($store))->createLock('job')->acquireRead());

        ($passed = new Key('job'))->setState(LockStore::class, '42');
        $store->putOffExpiration($passed, 600);
        $this->assertSame(['42', true], [ephpm_kv_get('old:job'), ephpm_kv_ttl('old:job') > 60]);
        $store->delete($passed);
        $this->assertFalse(ephpm_kv_exists('old:job'));
    }

    private static function shorten(LockInterface $lock): void
    {
        try {
            $lock->refresh(0.5);
        } catch (\Exception $error) {
            // After a stall the lock has expired already. Symfony wraps the store's exception.
            ($error->getPrevious() ?? $error) instanceof LockExpiredException || throw $error;
        }
    }
}
