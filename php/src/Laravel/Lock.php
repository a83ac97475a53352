<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Extension;
use Ephpm\Kv\Task;
use Illuminate\Contracts\Cache\LockTimeoutException;

/**
 * A lock that one process of the whole cluster holds. Where no owner of the key can be reached, no process gets it.
 *
 * A lock around a callback ends with its process. Any other outlives it, since Laravel hands such locks to queued jobs.
 */
final class Lock extends \Illuminate\Cache\Lock
{
    /** What the value has before the owner, while a callback is to run under the lock. */
    private string $token = '';

    public function get($callback = null)
    {
        return $this->around($callback, fn() => parent::get($callback));
    }

    public function block($seconds, $callback = null)
    {
        return $this->around($callback, fn() => Task::isConcurrent() ? $this->await($seconds, $callback) : parent::block($seconds, $callback));
    }

    public function acquire()
    {
        return Extension::claim($this->name, $this->token . $this->owner, $this->seconds, 'lock');
    }

    /** Only its owner can. */
    public function release()
    {
        return @ephpm_kv_cas($this->name, $this->token . $this->owner, null)
            || ($value = $this->ownValue()) !== null && $this->replace($value, null);
    }

    /** Lets the lock last so many seconds from now; 0: without an end. Only its owner can. */
    public function refresh($seconds = null)
    {
        $value = $this->ownValue();
        return $value !== null && $this->replace($value, $value, Extension::ttl($seconds ?? $this->seconds));
    }

    public function forceRelease()
    {
        Extension::delete($this->name);
    }

    protected function getCurrentOwner()
    {
        $value = Extension::fresh($this->name);
        return $value === null ? null : self::ownerIn($value);
    }

    /** Laravel's own block() sleeps with the whole process. */
    private function await(mixed $seconds, mixed $callback): mixed
    {
        for ($until = hrtime(true) + $seconds * 1e9; !$this->acquire(); Task::sleep((int)($this->sleepMilliseconds * 1000))) {
            hrtime(true) < $until || throw new LockTimeoutException();
        }
        if (!is_callable($callback)) {
            return true;
        }
        try {
            return $callback();
        } finally {
            $this->release();
        }
    }

    /** The stored value, if it has this owner. A restored lock does not know the token in it. */
    private function ownValue(): ?string
    {
        $value = Extension::fresh($this->name);
        return $value !== null && self::ownerIn($value) === (string)$this->owner ? $value : null;
    }

    /** Waits for a takeover, or a lock without an end would stay for ever. */
    private function replace(string $value, ?string $new, float $seconds = 0): bool
    {
        return Extension::overTakeover(fn(): bool => @ephpm_kv_cas($this->name, $value, $new, $seconds, ...Extension::kind('lock')));
    }

    private function around(mixed $callback, \Closure $run): mixed
    {
        $before = $this->token;
        // The library may be newer than the extension.
        if (is_callable($callback) && function_exists('ephpm_kv_lock_token')) {
            $this->token = ephpm_kv_lock_token() . ' owner=';
        }
        try {
            return $run();
        } finally {
            $this->token = $before;
        }
    }

    private static function ownerIn(string $value): string
    {
        return (string)preg_replace('/^h(older|eld):\S+ owner=/', '', $value);
    }
}
