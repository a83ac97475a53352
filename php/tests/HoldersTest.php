<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * A waiter gets a lock when the holder in another process ends. That always needs the module.
 *
 * @group servers
 */
final class HoldersTest extends TestCase
{
    /**
     * @testWith ["block", "block", "release"]
     *           ["block", "block", "kill"]
     *           ["block", "block", "exit"]
     *           ["funnel", "funnel", "release"]
     *           ["funnel", "funnel", "kill"]
     *           ["read", "write", "release"]
     *           ["read", "write", "kill"]
     *           ["read", "promote", "release"]
     *           ["write", "read", "release"]
     *           ["write", "read", "kill"]
     *           ["promote", "write", "kill"]
     *           ["semaphore", "semaphore", "kill"]
     */
    public function testAWaiterFollowsTheHolder(string ...$scene): void
    {
        $said = Process::php('-dextension=' . Process::module(), '-dephpm_kv.socket=off', '-dephpm_kv.memory=8M', __DIR__ . '/holders.php', ...$scene);
        $this->assertSame('holder ends, waiter begins', $said);
    }
}
