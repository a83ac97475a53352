<?php
// A lock that one process of the whole cluster holds.
//
//     require 'lock.php';
//     $lock = KvLock::take('lock:newsletter', 30);
//     if ($lock === null) {
//         exit; // another process holds the lock
//     }
//     foreach ($pages as $page) {
//         if (!$lock->extend(30)) {
//             exit; // this process no longer holds the lock
//         }
//         // ... less than 30 seconds of work ...
//     }
//     $lock->release();
//
// The key's owner grants the lock only after a quorum of the hosts knows of it, so an isolated host cannot take a lock.
// The lock expires after its TTL or when its process exits. If you fork, take the lock after the fork.
//
// If a process stalls for longer than the TTL, it loses the lock unnoticed. Extend the lock before each step that must not
// happen twice. Where you can, make writes to other systems conditional.
//
// The holder reads at the keys' owners, so it sees what earlier holders wrote. Full memory never evicts a lock. If there is
// no room for a new one, take() fails with a warning.

declare(strict_types=1);

final class KvLock
{
    private function __construct(private string $key, private string $token)
    {
    }

    /**
     * Takes the lock for `$ttl` seconds. With several `$holders`, so many processes can have it.
     * Returns null if it is taken, or if its state is unknown: then ephpm_kv_degraded() is true.
     */
    public static function take(string $key, int|float $ttl, int $holders = 1): ?self
    {
        return self::wait($key, $ttl, 0, $holders);
    }

    /** Like take(), but sleeps until the lock is free, a signal arrives, or `$patience` seconds have passed. */
    public static function wait(string $key, int|float $ttl, float $patience, int $holders = 1): ?self
    {
        // Without the last argument, the lock also ends with its request.
        $token = ephpm_kv_lock($key, $ttl, max(0, $patience), $holders, ephpm_kv_lock_token());
        return $token === false ? null : new self($key, $token);
    }

    /** Extends the lock to `$ttl` seconds from now. Returns false if the lock is lost. */
    public function extend(int|float $ttl): bool
    {
        return ephpm_kv_extend_lock($this->key, $this->token, $ttl);
    }

    /** Releases the lock. Returns false if the lock is lost. */
    public function release(): bool
    {
        return ephpm_kv_unlock($this->key, $this->token);
    }
}
