<?php
// Doubles of the contracts that only newer frameworks have.

declare(strict_types=1);

namespace Illuminate\Contracts\Cache;

if (!interface_exists(CanFlushLocks::class)) {
    interface CanFlushLocks
    {
        public function flushLocks(): bool;

        public function hasSeparateLockStore(): bool;
    }
}
