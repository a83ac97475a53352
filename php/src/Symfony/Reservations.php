<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

/**
 * The state of a limit while future tokens are reserved. Times are Unix seconds.
 *
 * @internal
 */
final class Reservations
{
    /**
     * @param float $start when the limit was last full
     * @param int $taken tokens that were used or reserved since
     * @param bool $inWindows tokens come back all at once, and not one by one
     */
    public function __construct(
        private readonly int $limit,
        private readonly float $seconds,
        private readonly bool $inWindows,
        public float $start,
        public int $taken,
    ) {
    }

    /** When so many more tokens are available. */
    public function timeOf(int $tokens): float
    {
        $intervals = ($this->taken + $tokens - $this->limit) / $this->limit;
        return $this->start + $this->seconds * ($this->inWindows ? ceil($intervals) : $intervals);
    }

    /** The tokens that are available at this time. */
    public function remaining(float $time): int
    {
        $intervals = ($time - $this->start) / $this->seconds;
        return max(0, min($this->limit, (int)($this->limit * (1 + ($this->inWindows ? floor($intervals) : $intervals))) - $this->taken));
    }
}
