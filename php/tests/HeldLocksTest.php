<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/** @group servers */
final class HeldLocksTest extends TestCase
{
    /** Only the library's clock moves. */
    private const PRELUDE = <<<'PHP'
        namespace Ephpm\Kv;
        function hrtime(): int { return ($GLOBALS['now'] ?? 0) * 1_000_000_000; }
        require $argv[1];
        $lock = fn($name, $seconds = 0, $owner = 'anne') => (new Laravel\Store())->lock($name, $seconds, $owner);
        $lock('a', 40)->get();
        PHP;

    public static function histories(): array
    {
        return [
            'released' => [false, '$lock("a")->release();'],
            'released by force' => [false, '$lock("a")->forceRelease();'],
            'released in vain' => [true, '$lock("b")->release(); $lock("a", 0, "ben")->release();'],
            'expired' => [false, '$now = 41;'],
            'one of two expired' => [true, '$lock("b")->get(); $now = 41;'],
            'refreshed' => [true, '$lock("a")->refresh(50); $now = 41;'],
            'left to a job' => [false, '$lock("b")->get(); $now = 61;'],
        ];
    }

    /** @dataProvider histories */
    public function testALockCountsAsLongAsInTheExtension(bool $isHeld, string $history): void
    {
        $code = self::PRELUDE . $history . 'echo json_encode(Locks::areHeld());';
        $module = '-dextension=' . Process::module();
        $said = Process::php($module, '-dephpm_kv.socket=off', '-r', $code, __DIR__ . '/autoload.php');
        $this->assertSame(json_encode($isHeld), $said);
    }
}
