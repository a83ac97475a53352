<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/** What the adapters write, and what full memory does to it. The scenarios are in kinds.php. */
final class KindsTest extends TestCase
{
    private const CACHE = ['cache' => 1];
    private const LOCK = ['locks' => 1];
    private const MARKER = ['markers' => 1];

    public function testAWriteWithoutAKindGetsOneByItsFunctionAndValue(): void
    {
        $this->assertSame([
            'set' => self::CACHE, 'set of an integer' => ['integers' => 1], 'and an increment' => ['counters' => 1],
            'cached and incremented' => self::CACHE, 'incr' => ['counters' => 1], 'incr of a limit' => ['limits' => 1],
            'setnx' => self::MARKER, 'long setnx' => self::MARKER, 'setnx of 0' => self::MARKER, 'setnx without a TTL' => self::MARKER,
            'token' => self::LOCK, 'cas and append' => ['limits' => 1],
        ], $this->play('defaults'));
    }

    public function testCachedValuesAreCache(): void
    {
        $kinds = $this->play('caches');
        $this->assertCount(10, $kinds);
        $this->assertSame(array_fill_keys(array_keys($kinds), self::CACHE), $kinds);
    }

    public function testLocksAreLocks(): void
    {
        $kinds = $this->play('locks');
        $this->assertCount(5, $kinds);
        $this->assertSame(array_fill_keys(array_keys($kinds), self::LOCK), $kinds);
    }

    public function testAnAddIsAMarker(): void
    {
        $this->assertSame(array_fill(0, 5, self::MARKER), array_values($this->play('markers')));
    }

    public function testEachCacheCanKeepItsValues(): void
    {
        $this->assertSame(array_fill(0, 9, ['keep' => 1]), array_values($this->play('keep')));
        $this->expectExceptionMessage('The kind must be "cache" or "keep", not "kept".');
        new \Ephpm\Kv\SimpleCache(kind: 'kept');
    }

    public function testLimitersAreLimits(): void
    {
        $this->assertSame([
            'ours' => ['limits' => 2], "Laravel's" => ['limits' => 2], "Laravel's in a race" => ['limits' => 2],
            'Symfony' => ['limits' => 1], 'reservation' => ['limits' => 2],
        ], $this->play('limits'));
    }

    public function testWordPressTellsLocksFromCachedValues(): void
    {
        $this->assertSame([
            'set' => self::CACHE, 'add' => self::CACHE, 'long add' => self::CACHE, 'count' => self::CACHE,
            'count without an expiry' => self::CACHE, 'lock' => self::MARKER, 'cron' => self::LOCK, 'attachment' => self::LOCK,
        ], $this->play('wordpress'));
    }

    public function testLocksLimitsAndGenerationsOutlastAFullCache(): void
    {
        $takers = ['Laravel', 'scheduler', 'Symfony', 'our limiter', "Laravel's limiter", "Symfony's limiter"];
        $this->assertSame([$takers, [], '1'], $this->play('full'));
        $this->assertSame([true, true, false, '1.5'], $this->play('full wordpress'));
    }

    public function testCachedCountsMakeRoom(): void
    {
        $this->assertSame([[1], true, 1], $this->play('integers'));
    }

    public function testAClearFreesItsMemory(): void
    {
        $caches = $this->play('clear') + $this->play('clear wordpress');
        $this->assertCount(8, $caches);
        foreach ($caches as $cache => [$before, $cleared, $after]) {
            $this->assertSame([true, true, true], [$before > 20, $cleared, $after < 5], "$cache: from $before% to $after%");
        }
    }

    public function testMetricsAndReadersOutlastAFullCache(): void
    {
        $this->assertSame([1.5, 2.5, false], $this->play('metrics and readers'));
    }

    public function testAnOlderExtensionGetsNoKind(): void
    {
        foreach (['caches' => 10, 'locks' => 5, 'markers' => 5, 'keep' => 9, 'limits' => 5] as $scenario => $writes) {
            $said = Process::php(__DIR__ . '/kinds.php', $scenario, 'old');
            $this->assertCount($writes, array_filter(json_decode($said, true) ?? []), $said);
        }
    }

    /** Uses the module if this process has it. WordPress's drop-in always needs it. */
    private function play(string $scenario): array
    {
        $module = extension_loaded('ephpm_kv') || str_contains($scenario, 'wordpress') ? ['-dextension=' . Process::module()] : [];
        $said = Process::php(...$module, ...['-dephpm_kv.memory=8M', '-dephpm_kv.socket=off', __DIR__ . '/kinds.php', $scenario]);
        $this->assertJson($said, $said);
        return json_decode($said, true);
    }
}
