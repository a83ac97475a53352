<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use Ephpm\Kv\Extension;
use Ephpm\Kv\Locks;
use Ephpm\Kv\Space;
use Ephpm\Kv\Task;
use Ephpm\Kv\Turn;
use Symfony\Component\Lock\BlockingSharedLockStoreInterface;
use Symfony\Component\Lock\BlockingStoreInterface;
use Symfony\Component\Lock\Exception\InvalidTtlException;
use Symfony\Component\Lock\Exception\LockConflictedException;
use Symfony\Component\Lock\Exception\LockExpiredException;
use Symfony\Component\Lock\Exception\LockStorageException;
use Symfony\Component\Lock\Key;

/** Symfony's write and read locks for the whole cluster. A lock lasts until its release or its TTL, so a key can be passed to another process. */
final class LockStore implements BlockingStoreInterface, BlockingSharedLockStoreInterface
{
    /** How long a blocking acquire waits for a quorum, in seconds. A takeover takes about 2. */
    private const DEGRADED_MAX = 5;
    /** The refresh after an acquire is left out if it would move the expiry by less than this part of the TTL. */
    private const NEGLIGIBLE = 0.001;

    /** @var \WeakMap<Key, float> when each lock was taken, in Unix seconds, until its first refresh */
    private readonly \WeakMap $takenAt;

    /**
     * @param float $initialTtl seconds that a lock lasts until its first refresh
     * @param bool $endsWithProcess whether a lock also ends when its process dies. Its key cannot be serialized then
     */
    public function __construct(
        private readonly string $prefix = 'symfony:lock:',
        private readonly float $initialTtl = 300.0,
        private readonly bool $endsWithProcess = false,
    ) {
        $this->takenAt = new \WeakMap();
    }

    public function save(Key $key): void
    {
        $this->write($key, $this->initialTtl) || throw new LockConflictedException();
    }

    public function saveRead(Key $key): void
    {
        $this->read($key, $this->initialTtl) || throw new LockConflictedException();
    }

    /** @throws LockStorageException if the lock has had no owner or no memory for some seconds */
    public function waitAndSave(Key $key): void
    {
        $this->retry($key, $this->write(...), function () use ($key): void {
            $this->readers($key)->awaitEnd($this->reader($key)) || $this->readers($key)->awaitWriter();
        });
    }

    /** @throws LockStorageException as {@see waitAndSave()} */
    public function waitAndSaveRead(Key $key): void
    {
        $this->retry($key, $this->read(...), $this->readers($key)->awaitWriter(...));
    }

    public function putOffExpiration(Key $key, float $ttl): void
    {
        // Symfony refreshes each lock right after it has taken it.
        $takenAt = $this->takenAt[$key] ?? 0;
        if ($ttl === $this->initialTtl && abs(microtime(true) - $takenAt) < self::NEGLIGIBLE * $ttl) {
            $this->limitLifetime($key, $takenAt, $ttl);
        } elseif (!($this->reader($key) === null ? $this->write($key, $ttl) : $this->read($key, $ttl))) {
            throw new LockConflictedException();
        }
        unset($this->takenAt[$key]);
    }

    public function delete(Key $key): void
    {
        unset($this->takenAt[$key]);
        [$reader, $readers] = [$this->reader($key), $this->readers($key)];
        // A reader needs its entry in the list and its own lock, so the end of either is enough.
        if ($reader !== null && $readers->remove($reader)) {
            Locks::releaseAsync($readers->lockOf($reader), $reader);
            $key->removeState($this->prefix);
            $key->removeState("$this->prefix#process");
            return;
        }
        [$name, $holder] = $reader === null ? [$this->name($key), $this->token($key)] : [$readers->lockOf($reader), $reader];
        // Without an owner the lock would stay for its whole TTL, so this waits for a takeover.
        $until = hrtime(true) + ($key->hasState($this->prefix) ? self::DEGRADED_MAX * 1e9 : 0);
        while (($isUndecided = !Locks::release($name, $holder) && ephpm_kv_degraded()) && hrtime(true) < $until) {
            Task::sleep(50_000);
        }
        // Symfony calls exists() next, and reports a lock that is still there.
        if ($reader === null || !$isUndecided) {
            $key->removeState($this->prefix);
        }
        // The node repeats a failed release of a process's token. That must not end the key's next lock.
        $key->removeState("$this->prefix#process");
    }

    public function exists(Key $key): bool
    {
        $reader = $this->reader($key);
        return $reader === null ? Extension::fresh($this->name($key)) === $this->token($key) : $this->readers($key)->has($reader);
    }

    /** Takes or extends the write lock, or promotes a reader. Null: it could not decide. */
    private function write(Key $key, float $ttl): ?bool
    {
        $begun = $this->begin($key, $ttl);
        [$name, $token, $reader] = [$this->name($key), $this->token($key), $this->reader($key)];
        $taken = $reader === null && $key->hasState($this->prefix) && Locks::extend($name, $token, $ttl) || Locks::take($name, $token, $ttl);
        if (!$taken && (ephpm_kv_degraded() || !$this->readers($key)->replaceBy($token, $ttl, $reader))) {
            return ephpm_kv_degraded() ? null : false;
        }
        $this->becomeWriter($key);
        $this->limitLifetime($key, $begun, $ttl);
        return true;
    }

    /** Takes or extends a read lock, or demotes the writer. Null: it could not decide. */
    private function read(Key $key, float $ttl): ?bool
    {
        [$readers, $reader, $token] = [$this->readers($key), $this->reader($key), $this->token($key)];
        // An older extension would evict the list of readers.
        if ($reader === null && !Locks::areNative()) {
            return $this->write($key, $ttl);
        }
        $begun = $this->begin($key, $ttl);
        $isNew = $reader === null || !Locks::extend($readers->lockOf($reader), $reader, $ttl);
        if ($isNew) {
            // A reader whose lock may still be there must keep its name, or it could not release that lock.
            $mayHold = $reader !== null && ephpm_kv_degraded();
            $reader = Locks::newHolder($this->endsWithProcess);
            if ($mayHold || $readers->areExcluded($token) || !Locks::take($readers->lockOf($reader), $reader, $ttl)) {
                return ephpm_kv_degraded() ? null : false;
            }
        }
        if (!$readers->add($reader, $ttl, $token)) {
            $result = ephpm_kv_degraded() ? null : false;
            $isNew && Locks::release($readers->lockOf($reader), $reader);
            return $result;
        }
        $key->setState($this->prefix, $reader);
        $this->limitLifetime($key, $begun, $ttl);
        return true;
    }

    /** @param \Closure(Key, float): ?bool $attempt */
    private function retry(Key $key, \Closure $attempt, \Closure $wait): void
    {
        $turn = new Turn($this->name($key), $this->token($key));
        try {
            for ($answered = hrtime(true); !$taken = $attempt($key, $this->initialTtl);) {
                $answered = $taken === null ? $answered : hrtime(true);
                if (hrtime(true) - $answered > self::DEGRADED_MAX * 1e9) {
                    throw new LockStorageException("The lock \"$key\" has no reachable owner, or memory is full: see `ephpm-kv why`.");
                }
                $taken === false && $turn->awaitOthers() || $wait();
            }
        } finally {
            $turn->end();
        }
    }

    /** Prepares an attempt, and returns its time. */
    private function begin(Key $key, float $ttl): float
    {
        $ttl > 0 || throw new InvalidTtlException("The TTL of the lock \"$key\" must be above 0, not $ttl.");
        unset($this->takenAt[$key]);
        Space::announcePrefix($this->prefix);
        $this->endsWithProcess && $key->markUnserializable();
        return microtime(true);
    }

    private function becomeWriter(Key $key): void
    {
        $reader = $this->reader($key);
        $reader === null || Locks::releaseAsync($this->readers($key)->lockOf($reader), $reader);
        $key->setState($this->prefix, true);
    }

    private function limitLifetime(Key $key, float $begun, float $ttl): void
    {
        $this->takenAt[$key] = $begun;
        $key->reduceLifetime($begun + $ttl - microtime(true));
        if ($key->isExpired()) {
            $this->delete($key);
            throw new LockExpiredException("The lock \"$key\" expired while it was being stored.");
        }
    }

    private function name(Key $key): string
    {
        return Extension::key($this->prefix . $key);
    }

    private function readers(Key $key): Readers
    {
        return new Readers($this->name($key));
    }

    /** The key's state under the prefix is a reader's name, or true for a writer. */
    private function reader(Key $key): ?string
    {
        $state = $key->hasState($this->prefix) ? $key->getState($this->prefix) : null;
        return is_string($state) ? $state : null;
    }

    /** The key's name as a writer. */
    private function token(Key $key): string
    {
        $state = $this->endsWithProcess ? "$this->prefix#process" : self::class;
        $key->hasState($state) || $key->setState($state, Locks::newHolder($this->endsWithProcess));
        return $key->getState($state);
    }
}
