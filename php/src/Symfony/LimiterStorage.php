<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use Ephpm\Kv\Extension;
use Ephpm\Kv\Space;
use Symfony\Component\RateLimiter\LimiterStateInterface;
use Symfony\Component\RateLimiter\Storage\StorageInterface;

/** The storage for Symfony's own limiters, as login throttling needs them. They are exact only together with {@see LockStore}. */
final class LimiterStorage implements StorageInterface
{
    private readonly Space $space;

    public function __construct(string $prefix = 'symfony:limit:')
    {
        $this->space = new Space($prefix);
    }

    public function save(LimiterStateInterface $limiterState): void
    {
        $seconds = $limiterState->getExpirationTime();
        $this->space->announce();
        // If this fails, the older state stays: without it the client would have its whole limit again.
        Extension::set($this->space->name($limiterState->getId()), serialize($limiterState), $seconds === null ? 0 : max(1, $seconds), 'limit');
    }

    public function fetch(string $limiterStateId): ?LimiterStateInterface
    {
        $state = $this->space->get($limiterStateId, fresh: true)[0] ?? null;
        return $state instanceof LimiterStateInterface ? $state : null;
    }

    public function delete(string $limiterStateId): void
    {
        Extension::delete($this->space->name($limiterStateId));
    }
}
