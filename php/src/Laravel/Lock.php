<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Cleanup;
use Ephpm\Kv\Extension;
use Ephpm\Kv\Locks;
use Ephpm\Kv\Task;
use Illuminate\Contracts\Cache\LockTimeoutException;

/**
 * A lock that one process of the whole cluster holds. Where no owner of the key can be reached, no process gets it.
 *
 * A lock around a callback ends with its request or process. Any other outlives them, since Laravel hands such locks to queued jobs.
 */
final class Lock extends \Illuminate\Cache\Lock
{
    /** What the value has before the owner, while a callback is to run under the lock. */
    private string $token = '';

    public function get($callback = null)
    {
        return $this->around($callback, $this->acquire(...));
    }

    public function block($seconds, $callback = null)
    {
        $until = hrtime(true) + $seconds * 1e9;
        return $this->around($callback, fn(): bool => $this->acquire() || $this->take(Locks::secondsUntil($until)) || throw new LockTimeoutException());
    }

    /** Only a command waits for a takeover, as in {@see Extension::claim()}. */
    public function acquire()
    {
        return Task::isCommand() ? Extension::overTakeover($this->take(...)) : $this->take() === true;
    }

    /** Only its owner can. */
    public function release()
    {
        return Locks::release($this->name, $this->token . $this->owner)
            || $this->ifOwned(fn(string $value): ?bool => Locks::release($this->name, $value));
    }

    /** Lets the lock last so many seconds from now; 0: without an end. Only its owner can. */
    public function refresh($seconds = null)
    {
        $extend = fn(string $value): ?bool => Locks::extend($this->name, $value, (float)($seconds ?? $this->seconds));
        return $extend($this->token . $this->owner) || $this->ifOwned($extend);
    }

    public function forceRelease()
    {
        Extension::delete($this->name);
        Locks::note($this->name, null);
    }

    protected function getCurrentOwner()
    {
        $value = Extension::fresh($this->name);
        return $value === null ? null : self::ownerIn($value);
    }

    private function take(float $wait = 0): ?bool
    {
        return Locks::take($this->name, $this->token . $this->owner, (float)$this->seconds, $wait);
    }

    /**
     * Changes the lock if it has this owner. It waits for a takeover, or a lock without an end would stay for ever.
     *
     * @param \Closure(string): ?bool $change gets the stored value, since a restored lock does not know the token in it
     */
    private function ifOwned(\Closure $change): bool
    {
        $value = Extension::fresh($this->name);
        return $value !== null && self::ownerIn($value) === (string)$this->owner && Extension::overTakeover(static fn(): ?bool => $change($value));
    }

    /** @param \Closure(): bool $acquire */
    private function around(mixed $callback, \Closure $acquire): mixed
    {
        $before = $this->token;
        // The library may be newer than the extension.
        if (is_callable($callback) && function_exists('ephpm_kv_lock_token')) {
            $this->token = ephpm_kv_lock_token() . ' owner=';
        }
        try {
            $taken = $acquire();
            return $taken && is_callable($callback) ? Cleanup::after($callback, $this->release(...)) : $taken;
        } finally {
            $this->token = $before;
        }
    }

    private static function ownerIn(string $value): string
    {
        return (string)preg_replace('/^h(older|eld):\S+ owner=/', '', $value);
    }
}
