<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Illuminate\Contracts\Cache\CanFlushLocks;

// Laravel has this contract since version 13.
if (interface_exists(CanFlushLocks::class)) {
    interface FlushesLocks extends CanFlushLocks
    {
    }
} else {
    interface FlushesLocks
    {
    }
}
