<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Extension;

/**
 * Laravel's rate limiter, with a counter that gets its expiry in the step that creates it. Laravel's own takes several steps, and can
 * leave a counter without an end. Both use the same keys of a {@see Store}.
 */
class RateLimiter extends \Illuminate\Cache\RateLimiter
{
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
        $seconds = (int)Extension::ttl(max(1, $this->secondsUntil($decaySeconds)));
        // A refusal (memory full) must not block anybody.
        $hits = (int)@ephpm_kv_incr_ttl($this->name($key, toWrite: true), (int)$amount, $seconds, ...Extension::kind('limit'));
        if ($hits === (int)$amount) {
            // Laravel's limiter reads this timer on hosts that still run it, and it follows the clock of a test.
            $left = max(1, min($seconds, @ephpm_kv_ttl($this->name($key))));
            Extension::set($this->name("$key:timer"), (string)($this->currentTime() + $left), $left, 'limit');
        }
        return $hits;
    }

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
        return @ephpm_kv_del($this->name($key)) === 1;
    }

    public function clear($key)
    {
        $this->resetAttempts($key);
        @ephpm_kv_del($this->name("$key:timer"));
    }

    public function availableIn($key)
    {
        $end = Extension::fresh($this->name("$key:timer"));
        return max(0, $end === null ? @ephpm_kv_ttl($this->name($key)) : (int)$end - $this->currentTime());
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
