<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Cleanup;
use Ephpm\Kv\Extension;
use Ephpm\Kv\Locks;
use Ephpm\Kv\Task;
use Ephpm\Kv\Turn;
use Illuminate\Cache\Limiters\ConcurrencyLimiterBuilder;
use Illuminate\Cache\Limiters\LimiterTimeoutException;

/**
 * `Cache::funnel()` with places that end with their request, and with waiters that sleep until one is free.
 *
 * A caller waits for a place of a semaphore, and then takes one of Laravel's numbered locks. Those enforce the limit together with
 * Laravel's own funnel, which older releases of this library and tagged caches use.
 */
final class Funnel extends ConcurrencyLimiterBuilder
{
    /** The first pause between attempts, in microseconds. It doubles up to the funnel's `sleep()`. */
    private const PAUSE_MIN = 1_000;
    /** The longest pause of a task that waits for a place. In its turn the others leave that place free. */
    private const TURN_PAUSE_MAX = 20_000;

    public function then(callable $callback, ?callable $failure = null)
    {
        try {
            return $this->run($this->connection->getStore(), (int)$this->maxLocks, $callback);
        } catch (LimiterTimeoutException $timeout) {
            return $failure === null ? throw $timeout : $failure($timeout);
        }
    }

    private function run(Store $store, int $limit, callable $callback): mixed
    {
        $until = hrtime(true) + $this->timeout * 1e9;
        $work = fn(): mixed => $this->retry($until, fn(): array|false => $this->underFreeLock($store, $limit, $callback))[0];
        if (!Locks::areNative() || $limit < 1 || $limit > Locks::PLACES_MAX) {
            return $work();
        }
        $key = Extension::key($store->lockName("$this->name#funnel"), Locks::SEMAPHORE_KEY_MAX);
        // A task cannot sleep in the extension. It claims its turn under a name.
        $holder = Task::isConcurrent() ? ephpm_kv_lock_token() : null;
        $turn = $holder === null ? null : new Turn($key, $holder);
        $take = fn(): string|false => ephpm_kv_lock($key, Extension::ttl($this->releaseAfter), Locks::blockingTime($until), $limit, $holder);
        try {
            // Without an owner of the semaphore, the numbered locks decide. They have other owners, and a command awaits their takeover.
            $token = $this->retry($until, static fn(): string|bool => Extension::logged($take) ?: ephpm_kv_degraded(), $turn);
        } finally {
            $turn?->end();
        }
        return Cleanup::after($work, static fn() => is_string($token) && Extension::logged(static fn(): bool => ephpm_kv_unlock($key, $token)));
    }

    /** @return array{mixed}|false the callback's result in a list; false if all locks are taken */
    private function underFreeLock(Store $store, int $limit, callable $callback): array|false
    {
        foreach ($this->lockNames($store, $limit) as $name) {
            if ($result = $store->lock($name, $this->releaseAfter)->get(static fn(): array => [$callback()])) {
                return $result;
            }
        }
        return false;
    }

    /** @return iterable<string> from a random one on, so that callers rarely collide */
    private function lockNames(Store $store, int $limit): iterable
    {
        [$first, $taken] = [random_int(0, max(0, $limit - 1)), []];
        for ($step = 0; $step < $limit; $step++) {
            $name = $this->name . (($first + $step) % $limit + 1);
            @ephpm_kv_exists($store->lockName($name)) ? $taken[] = $name : yield $name;
        }
        // Their holders may be dead.
        yield from $taken;
    }

    /**
     * @template T
     * @param \Closure(): (T|false) $attempt
     * @return T
     */
    private function retry(float $until, \Closure $attempt, ?Turn $turn = null): mixed
    {
        for ($pause = self::PAUSE_MIN; ($result = $attempt()) === false; $pause = max(self::PAUSE_MIN, min(2 * $pause, 1000 * $this->sleep))) {
            hrtime(true) < $until || throw new LimiterTimeoutException();
            $turn?->claim();
            Task::sleep((int)min($pause, $turn === null ? INF : self::TURN_PAUSE_MAX, 1e6 * Locks::secondsUntil($until)));
        }
        return $result;
    }
}
