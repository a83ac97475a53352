<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * A waiter gets a lock that busy workers take again and again. That always needs the module.
 *
 * @group servers
 */
final class TurnsTest extends TestCase
{
    /**
     * @testWith ["block", "3", "block"]
     *           ["get", "1", "block"]
     *           ["block", "3", "block", "revolt"]
     *           ["long key", "1", "long key", "swoole"]
     *           ["long owner", "1", "long owner"]
     *           ["funnel", "3", "funnel"]
     *           ["funnel", "3", "funnel", "revolt"]
     *           ["write", "3", "write"]
     *           ["write", "1", "write", "swoole"]
     *           ["write", "1", "read"]
     *           ["read", "1", "write"]
     */
    public function testFewWorkersPassAWaiter(string ...$scene): void
    {
        $module = ['-dextension=' . Process::module(), '-dephpm_kv.socket=off', '-dephpm_kv.memory=8M'];
        $said = Process::php(...$module, ...[__DIR__ . '/turns.php'], ...$scene);
        $this->assertMatchesRegularExpression('/^(\d+ ){5}$/D', $said);
        $passed = array_map(intval(...), explode(' ', trim($said)));
        sort($passed);
        // A busy machine can delay a single round.
        $this->assertLessThanOrEqual(2 * (int) $scene[1] + 2, $passed[3], $said);
    }
}
