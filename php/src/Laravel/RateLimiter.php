<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Closure;
use Ephpm\Kv\Extension;
use Illuminate\Cache\NullStore;

/**
 * Laravel's rate limiter, with a counter that gets its expiry in the step that creates it. Laravel's own takes several steps, and can
 * leave a counter without an end. Both use the same keys of a {@see Store}.
 */
class RateLimiter extends \Illuminate\Cache\RateLimiter
{
    /** How much earlier than its TTL says a key can end. */
    private const CLOCK_ERROR_MS = 20;

    /** Replaces Laravel's own limiter if its store is ours. The named limiters stay. */
    public static function inPlaceOf(object $limiter): object
    {
        if ($limiter::class !== parent::class || !$limiter->cache->getStore() instanceof Store) {
            return $limiter;
        }
        $ours = new self($limiter->cache);
        $ours->limiters = $limiter->limiters;
        return $ours;
    }

    /** @internal the prefix that keeps the limits of applications apart */
    public static function prefixOf(parent $limiter): string
    {
        return (string)$limiter->cache->getStore()->getPrefix();
    }

    /** Counts before the callback runs, so simultaneous attempts cannot exceed the limit. As in Laravel, one that throws is not counted. */
    public function attempt($key, $maxAttempts, Closure $callback, $decaySeconds = 60)
    {
        $refund = $this->tooManyAttempts($key, $maxAttempts) ? null : $this->take($key, $maxAttempts, $decaySeconds);
        if ($refund === null) {
            return false;
        }
        try {
            // Laravel's versions differ in which results they turn into true. This limiter stores nothing, and allows everything.
            return (new parent(new Repository(new NullStore())))->attempt('', 1, $callback);
        } catch (\Throwable $exception) {
            $refund();
            throw $exception;
        }
    }

    /**
     * Counts a hit if the limit has room for it. With a limit of 0, Laravel lets the first hit of a window pass.
     *
     * @internal
     * @return (Closure(): int)|null gives the hit back, unless its window has ended; null if there is no room
     */
    public function take(mixed $key, mixed $maxAttempts, mixed $decaySeconds): ?Closure
    {
        $begun = hrtime(true);
        $hits = $this->hit($key, $decaySeconds);
        $end = $begun + 1e6 * (@ephpm_kv_pttl($this->name($key)) - self::CLOCK_ERROR_MS);
        $refund = fn(): int => $this->giveBack($key, 1, $end);
        if ($hits === 1 || $hits - 1 < $maxAttempts) {
            return $refund;
        }
        $refund();
        return null;
    }

    /** @internal a place for a request that may be counted later; null if there is no room */
    public function place(mixed $key, mixed $maxAttempts, float $seconds): ?Place
    {
        $most = max(1, (int)$maxAttempts);
        $place = new Place($this->name($key), $most, $seconds);
        return $place->fitsInto($most - $this->attempts($key)) ? $place : null;
    }

    public function tooManyAttempts($key, $maxAttempts)
    {
        $attempts = Extension::fresh($this->name($key));
        if ($attempts === null || (int)$attempts < $maxAttempts) {
            return false;
        }
        // Laravel's own limiter may have left this counter without an end.
        return @ephpm_kv_ttl($this->name($key)) !== -1 || !$this->resetAttempts($key);
    }

    public function hit($key, $decaySeconds = 60)
    {
        return $this->increment($key, $decaySeconds);
    }

    public function increment($key, $decaySeconds = 60, $amount = 1)
    {
        // A fraction is rounded up: a hit costs no less, and a refund gives no more.
        $amount = is_int($amount) ? $amount : (int)max(-2 ** 53, min(2 ** 53, ceil((float)$amount)));
        if ($amount < 0) {
            return $this->giveBack($key, -max($amount, -PHP_INT_MAX));
        }
        [$name, $seconds] = [$this->name($key, toWrite: true), (int)Extension::ttl(max(1, $this->secondsUntil($decaySeconds)))];
        // A refusal (memory full) must not block anybody.
        $hits = (int)Extension::logged(static fn(): int|false => ephpm_kv_incr_ttl($name, $amount, $seconds, ...Extension::kind('limit')));
        if ($hits === $amount) {
            // Laravel's limiter reads this timer on hosts that still run it, and it follows the clock of a test.
            $left = max(1, min($seconds, @ephpm_kv_ttl($this->name($key))));
            Extension::set($this->name("$key:timer"), (string)($this->currentTime() + $left), $left, 'limit');
        }
        return $hits;
    }

    /** Gives back hits of the running window, and no more than it has. */
    public function decrement($key, $decaySeconds = 60, $amount = 1)
    {
        return $this->increment($key, $decaySeconds, -$amount);
    }

    public function attempts($key)
    {
        return (int)Extension::fresh($this->name($key));
    }

    public function resetAttempts($key)
    {
        return Extension::logged(fn(): int => ephpm_kv_del($this->name($key))) === 1;
    }

    public function clear($key)
    {
        $this->resetAttempts($key);
        Extension::delete($this->name("$key:timer"));
    }

    public function availableIn($key)
    {
        $end = Extension::fresh($this->name("$key:timer"));
        return max(0, $end === null ? @ephpm_kv_ttl($this->name($key)) : (int)$end - $this->currentTime());
    }

    /**
     * Returns the hits that are left. A plain decrement could go below 0, or open a window.
     *
     * @param float $end by hrtime(); later, the counter may be that of the next window
     */
    private function giveBack(mixed $key, int $amount, float $end = INF): int
    {
        $hits = 0;
        $changed = Extension::change($this->name($key), static function (?string $stored) use ($amount, $end, &$hits): string|false {
            $hits = max(0, (int)$stored - $amount);
            return $stored === null || hrtime(true) >= $end ? false : (string)$hits;
        });
        return $changed ? $hits : $this->attempts($key);
    }

    private function name(mixed $key, bool $toWrite = false): string
    {
        [$store, $key] = [$this->cache->getStore(), $this->cleanRateLimiterKey((string)$key)];
        if (!$store instanceof Store) {
            return Extension::key(self::prefixOf($this) . "laravel:limit:$key");
        }
        return $toWrite ? $store->nameToWrite($key) : $store->name($key);
    }
}
