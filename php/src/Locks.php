<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Locks of named holders. The holder is the stored value, so `setnx` and `cas` of releases before 0.3.0 work on the same locks.
 *
 * A result of null is a refusal, which is logged. After a false, `ephpm_kv_degraded()` says whether the lock had no owner.
 *
 * @internal
 */
final class Locks
{
    /** The most places of a semaphore, and its longest key. */
    public const PLACES_MAX = 1_000;
    public const SEMAPHORE_KEY_MAX = 1_000;
    private const HOLDER_MAX = 200;
    /** The longest wait for a change, in seconds. On a host without a cluster, only an attempt notices a dead holder. */
    private const WAIT_MAX = 0.1;
    /** The pause between attempts where no change can be awaited, in microseconds. */
    private const PAUSE = 5_000;
    /** Under a lock, the extension reads at the owners for at most so many seconds. */
    private const HELD_MAX = 60;

    /** @var array<float> when each lock of this process ends, by hrtime(); the oldest lock is first */
    private static array $ends = [];

    /** Whether reads go to the owners, which the extension does not tell. A wrong answer costs only time. */
    public static function areHeld(): bool
    {
        while (self::$ends !== [] && self::$ends[$oldest = array_key_first(self::$ends)] <= hrtime(true)) {
            unset(self::$ends[$oldest]);
        }
        return self::$ends !== [];
    }

    /** If `$done`, notes that this process has a lock for `$ttl` seconds, or with null no longer. Returns `$done`. */
    public static function note(string $key, ?float $ttl, ?bool $done = true): ?bool
    {
        if ($done && self::areHeld()) {
            unset(self::$ends[$key]);
        }
        if ($done && $ttl !== null) {
            self::$ends[$key] = hrtime(true) + 1e9 * min($ttl > 0 ? $ttl : INF, self::HELD_MAX);
        }
        return $done;
    }

    /** Whether the extension has `ephpm_kv_lock()`. */
    public static function areNative(): bool
    {
        return function_exists('ephpm_kv_lock');
    }

    /** A unique name. It is an integer if it can be: releases before 0.3.0 evict any other value when memory is full. */
    public static function newHolder(bool $endsWithProcess): string
    {
        return $endsWithProcess ? ephpm_kv_lock_token() : (string)random_int(1, PHP_INT_MAX);
    }

    /** Takes a lock for `$ttl` seconds. A signal does not end the wait. */
    public static function take(string $key, string $holder, float $ttl, float $wait = 0): ?bool
    {
        [$ttl, $until] = [Extension::ttl($ttl), hrtime(true) + $wait * 1e9];
        $sleepsInExtension = self::accepts($holder) && ($wait <= 0 || !Task::isConcurrent());
        $turn = $sleepsInExtension ? null : new Turn($key, $holder);
        $attempt = static fn(): bool => self::accepts($holder)
            ? ephpm_kv_lock($key, $ttl, self::blockingTime($until), 1, $holder) !== false
            : !$turn->isTaken() && ephpm_kv_setnx($key, $holder, $ttl, ...Extension::kind('lock'));
        while (!($taken = Extension::logged($attempt)) && hrtime(true) < $until) {
            $turn?->awaitOthers(self::secondsUntil($until)) || self::awaitChange($key, @ephpm_kv_get($key), self::secondsUntil($until));
        }
        $turn?->end();
        return self::note($key, $ttl, $taken);
    }

    public static function extend(string $key, string $holder, float $ttl): ?bool
    {
        $extend = static fn(): bool => ephpm_kv_extend_lock($key, $holder, Extension::ttl($ttl));
        return self::accepts($holder)
            ? self::note($key, $ttl, Extension::logged($extend))
            : self::replace($key, $holder, $holder, $ttl);
    }

    public static function release(string $key, string $holder): ?bool
    {
        return self::accepts($holder)
            ? self::note($key, null, Extension::logged(static fn(): bool => ephpm_kv_unlock($key, $holder)))
            : self::replace($key, $holder, null, 0);
    }

    /** Releases a lock and does not wait. A caller that comes right afterwards may still find it taken. */
    public static function releaseAsync(string $key, string $holder): void
    {
        if (!Calls::areParallel()) {
            self::release($key, $holder);
            return;
        }
        self::note($key, null);
        Extension::logged(static fn(): array => ephpm_kv_parallel([$key => ['unlock_async', $holder]]));
    }

    /** Hands a lock to another holder in one step. Null is a free lock. */
    public static function replace(string $key, ?string $holder, ?string $next, float $ttl): ?bool
    {
        $swap = static fn(): bool
            => ephpm_kv_cas($key, $holder, $next, Extension::ttl($ttl), ...Extension::kind('lock'));
        return self::note($key, $next === null ? null : $ttl, Extension::logged($swap));
    }

    /** Frees a lock if `$holder` is a process that has ended. True if the lock is free then. */
    public static function freeIfDead(string $key, string $holder): bool
    {
        // Unlike take(), `setnx` does not yield to a waiter, which may be this caller.
        return str_starts_with($holder, 'holder:') && @ephpm_kv_setnx($key, $probe = ephpm_kv_lock_token(), 1) && self::release($key, $probe);
    }

    /** Sleeps until the lock has another holder than `$holder`, or another attempt is due. */
    public static function awaitChange(string $key, ?string $holder, float $seconds = self::WAIT_MAX): void
    {
        $state = $holder !== null && function_exists('ephpm_kv_wait') ? @ephpm_kv_wait($key, 0, 0) : false;
        $state && $state['value'] === $holder
            ? Task::awaitChange($key, $state['version'], (int)ceil(1000 * min($seconds, self::WAIT_MAX)))
            : Task::sleep(self::PAUSE);
    }

    /** The `$wait` for `ephpm_kv_lock()`. That blocks the whole thread, and the holder may be one of its tasks. */
    public static function blockingTime(float $until): float
    {
        $seconds = self::secondsUntil($until);
        return $seconds > 0 && !Task::isConcurrent() ? $seconds : 0;
    }

    /** @param float $until by hrtime() */
    public static function secondsUntil(float $until): float
    {
        return Extension::ttl(($until - hrtime(true)) / 1e9);
    }

    /** Whether `ephpm_kv_lock()` takes this name. The owner of a Laravel lock can be any string. */
    private static function accepts(string $holder): bool
    {
        return self::areNative() && $holder !== '' && strlen($holder) <= self::HOLDER_MAX && !str_contains($holder, ' place:');
    }
}
