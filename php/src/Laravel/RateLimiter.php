<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

/**
 * Laravel's rate limiter over one counter per key, which is created with its expiry in one step. (Laravel's own keeps a counter
 * and a timer, in separate steps: a request that ends, or a key that expires, between them leaves a counter without an end.)
 * It keeps what `RateLimiter::for` was told.
 */
class RateLimiter extends \Illuminate\Cache\RateLimiter
{
    private const PREFIX = 'laravel:limit:';

    public function tooManyAttempts($key, $maxAttempts)
    {
        return $this->attempts($key) >= $maxAttempts;
    }

    public function hit($key, $decaySeconds = 60)
    {
        return $this->increment($key, $decaySeconds);
    }

    public function increment($key, $decaySeconds = 60, $amount = 1)
    {
        // A refusal (memory full) must not block anybody.
        return (int)@ephpm_kv_incr_ttl($this->name($key), (int)$amount, max(1, (int)$decaySeconds));
    }

    public function decrement($key, $decaySeconds = 60, $amount = 1)
    {
        return $this->increment($key, $decaySeconds, -$amount);
    }

    public function attempts($key)
    {
        return (int)@ephpm_kv_get($this->name($key));
    }

    public function resetAttempts($key)
    {
        return @ephpm_kv_del($this->name($key)) === 1;
    }

    public function clear($key)
    {
        $this->resetAttempts($key);
    }

    public function availableIn($key)
    {
        return max(0, @ephpm_kv_ttl($this->name($key)));
    }

    private function name($key): string
    {
        return self::PREFIX . $this->cleanRateLimiterKey($key);
    }
}
