<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * The turn of a waiter that cannot sleep in `ephpm_kv_lock()`. The rules and bytes are those of
 * crates/node/src/turn.rs, so the longest waiter is next wherever it waits.
 *
 * @internal
 */
final class Turn
{
    private const TTL_MS = 500;
    private const RENEW_MS = 200;
    private const MARGIN_MS = 20;
    private const KEY_MAX = 1024;

    public readonly string $key;
    private readonly string $id;
    /** The start of the wait, by hrtime(). */
    private readonly float $since;
    /** The value of the last successful claim. */
    private ?string $claimed = null;

    /** @param string $holder the name under which the waiter will take the lock */
    public function __construct(string $lock, string $holder)
    {
        $key = 'place:{' . $lock . '}:next';
        $this->key = strlen($key) <= self::KEY_MAX ? $key : 'place:{' . hash('xxh3', $lock) . '}:next';
        $this->id = hash('xxh3', $holder);
        $this->since = (float) hrtime(true);
    }

    /** Whether the value of the key, or null, names another waiter. */
    public function namesAnother(?string $value): bool
    {
        return $value !== null && !str_starts_with($value, $this->id);
    }

    /** Whether another waiter is next. This host's copy may be of a wait that has ended, so the owner confirms it. */
    public function isTaken(): bool
    {
        return $this->namesAnother(@ephpm_kv_get($this->key)) && $this->namesAnother(Extension::fresh($this->key));
    }

    /**
     * Claims or renews the turn if that is due. Call it at least every 0.1 seconds.
     *
     * @return string|null the key's value, if another waiter has the turn
     */
    public function claim(): ?string
    {
        $value = @ephpm_kv_get($this->key);
        $age = $value === null ? 0 : self::TTL_MS - @ephpm_kv_pttl($this->key);
        $waited = (int) (((float) hrtime(true) - $this->since) / 1e6);
        $isDue = $value === null || $this->namesAnother($value)
            ? $waited > (int) substr($value ?? '', strlen($this->id)) + $age + self::MARGIN_MS
            : $age >= self::RENEW_MS;
        if ($isDue && Locks::replace($this->key, $value, "$this->id $waited", self::TTL_MS / 1000) === true) {
            $this->claimed = $value = "$this->id $waited";
        }
        return $this->namesAnother($value) ? $value : null;
    }

    /** Claims the turn, or else sleeps until the waiter that has it may be served. False if it has not slept. */
    public function awaitOthers(float $seconds = INF): bool
    {
        $other = $this->claim();
        if ($other !== null) {
            Locks::awaitChange($this->key, $other, $seconds);
        }
        return $other !== null;
    }

    /** Ends the wait, right after its last attempt. If that had no owner, the turn is left to expire. */
    public function end(): void
    {
        if ($this->claimed !== null && !ephpm_kv_degraded()) {
            Locks::replace($this->key, $this->claimed, null, 0);
        }
    }
}
