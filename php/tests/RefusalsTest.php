<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/** What the adapters do when a write fails. The scenarios are in refusals.php. */
final class RefusalsTest extends TestCase
{
    private const BUSY = 'the store is busy';

    /**
     * @testWith ["too long", 9, "must be at most 1048576 bytes"]
     *           ["refused", 9, "the store is busy"]
     *           ["closure", 5, "cannot serialize a value"]
     */
    public function testAFailedWriteLeavesNoOlderValue(string $scenario, int $count, string $cause): void
    {
        $caches = $this->play($scenario, $cause);
        $this->assertCount($count, $caches);
        $this->assertSame(array_fill_keys(array_keys($caches), [false, false]), $caches);
    }

    public function testARefusedDeleteIsNoSuccess(): void
    {
        $this->assertSame([...array_fill(0, 7, false), 'thrown'], $this->play('delete', self::BUSY));
    }

    public function testASessionIsNotStoredWithoutItsUser(): void
    {
        $this->assertSame('thrown', $this->play('user', self::BUSY));
    }

    public function testALimiterKeepsItsOlderState(): void
    {
        $this->assertSame([1, 1], $this->play('limiter', self::BUSY));
    }

    public function testAValueThatCannotChangeIsNeitherCountedNorPulled(): void
    {
        $this->assertSame([false, null, 1.5], $this->play('change', self::BUSY));
        $this->assertSame([false, null, 1.5, true, 1], $this->play('no owner', 'no reachable owner'));
    }

    public function testARefundAtTheEndOfAWindowLeavesNoCounter(): void
    {
        $this->assertSame([0, false], $this->play('expired', null));
    }

    public function testAReservationThatLosesManyRacesComesAfterTheWinners(): void
    {
        $this->assertSame(31, $this->play('rivals', null));
    }

    /** The scenario must log `$cause` once, and nothing else. */
    private function play(string $scenario, ?string $cause): mixed
    {
        $module = extension_loaded('ephpm_kv') ? ['-dextension=' . Process::module(), '-dephpm_kv.socket=off'] : [];
        $said = Process::php(...$module, ...[__DIR__ . '/refusals.php', $scenario]);
        $log = explode("\n", $said);
        $this->assertJson($result = array_pop($log), $said);
        $this->assertStringMatchesFormat($cause === null ? '' : "ephpm/kv: %S$cause%S", implode("\n", $log), $said);
        return json_decode($result, true);
    }
}
