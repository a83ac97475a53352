<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

/** Checks the time that is left of a TTL or a window, however long the test has taken. */
trait Elapsed
{
    private int $begun;

    /** @before */
    protected function startClock(): void
    {
        $this->begun = hrtime(true);
    }

    /** The seconds since the test began. */
    private function elapsed(): float
    {
        return (hrtime(true) - $this->begun) / 1e9;
    }

    /** `$left` is the rest of `$seconds` that began during this test. It may be rounded to a whole second. */
    private function assertLeftOf(int $seconds, int|float $left): void
    {
        $this->assertLessThanOrEqual($seconds + 1, $left);
        $this->assertGreaterThanOrEqual($seconds - $this->elapsed() - 1, $left);
    }
}
