<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use Ephpm\Kv\Extension;
use Ephpm\Kv\Space;
use Ephpm\Kv\Task;
use Symfony\Component\Lock\BlockingStoreInterface;
use Symfony\Component\Lock\Exception\InvalidTtlException;
use Symfony\Component\Lock\Exception\LockConflictedException;
use Symfony\Component\Lock\Exception\LockExpiredException;
use Symfony\Component\Lock\Exception\LockStorageException;
use Symfony\Component\Lock\Key;

/** Symfony's locks for the whole cluster. A lock lasts until its release or its TTL, so a key can be passed to another process. */
final class LockStore implements BlockingStoreInterface
{
    /** How long a blocking acquire waits for a quorum, in seconds. A takeover takes about 2. */
    private const DEGRADED_MAX = 5;

    /** @param float $initialTtl seconds that a lock lasts until its first refresh */
    public function __construct(private readonly string $prefix = 'symfony:lock:', private readonly float $initialTtl = 300.0)
    {
    }

    public function save(Key $key): void
    {
        $this->putOffExpiration($key, $this->initialTtl);
    }

    /** @throws LockStorageException if the lock has had no owner for some seconds */
    public function waitAndSave(Key $key): void
    {
        for ($answered = hrtime(true); !$this->take($key, $this->initialTtl);) {
            $answered = ephpm_kv_degraded() ? $answered : hrtime(true);
            if (hrtime(true) - $answered > self::DEGRADED_MAX * 1e9) {
                throw new LockStorageException("The lock \"$key\" has no reachable owner: see `ephpm-kv why`.");
            }
            $holder = @ephpm_kv_wait($this->name($key), 0, 0);
            isset($holder['value']) ? Task::awaitChange($this->name($key), $holder['version'], 500) : Task::sleep(5_000);
        }
    }

    public function putOffExpiration(Key $key, float $ttl): void
    {
        $this->take($key, $ttl) || throw new LockConflictedException();
    }

    public function delete(Key $key): void
    {
        // Without an owner the lock would stay for its whole TTL, so this waits for a takeover.
        $until = hrtime(true) + ($key->hasState($this->prefix) ? self::DEGRADED_MAX * 1e9 : 0);
        while (!@ephpm_kv_cas($this->name($key), self::token($key), null) && ephpm_kv_degraded() && hrtime(true) < $until) {
            Task::sleep(50_000);
        }
        $key->removeState($this->prefix);
    }

    public function exists(Key $key): bool
    {
        return Extension::fresh($this->name($key)) === self::token($key);
    }

    /** Takes or extends the lock. The key's state under the prefix says that it was taken. */
    private function take(Key $key, float $ttl): bool
    {
        $ttl > 0 || throw new InvalidTtlException("The TTL of the lock \"$key\" must be above 0, not $ttl.");
        Space::announcePrefix($this->prefix);
        [$name, $token, $begun] = [$this->name($key), self::token($key), microtime(true)];
        $asLock = [Extension::ttl($ttl), ...Extension::kind('lock')];
        if (!@ephpm_kv_cas($name, $token, $token, ...$asLock) && !@ephpm_kv_setnx($name, $token, ...$asLock)) {
            return false;
        }
        $key->setState($this->prefix, true);
        $key->reduceLifetime($ttl - (microtime(true) - $begun));
        if ($key->isExpired()) {
            $this->delete($key);
            throw new LockExpiredException("The lock \"$key\" expired while it was being stored.");
        }
        return true;
    }

    private function name(Key $key): string
    {
        return Extension::key($this->prefix . $key);
    }

    /** The token is an integer, because releases before 0.3.0 evict any other value when memory is full. */
    private static function token(Key $key): string
    {
        $key->hasState(self::class) || $key->setState(self::class, (string)random_int(1, PHP_INT_MAX));
        return $key->getState(self::class);
    }
}
