<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use Ephpm\Kv\Calls;
use Ephpm\Kv\Extension;
use Ephpm\Kv\Locks;
use Ephpm\Kv\Task;
use Ephpm\Kv\Turn;

/**
 * The readers of one lock. In place of a writer's token, the lock's key lists them, so writers of any release find it taken.
 *
 * Each reader also has a lock of its own, with its own TTL, and counts only while it has that. So no host compares wall clocks.
 * A reader's name is never used again after its lock has ended: any process may then remove it from the list.
 *
 * @internal
 */
final class Readers
{
    /** The list is this, and a JSON object with each reader's TTL. */
    private const LIST = 'readers:';
    /** How long a change of the list competes with others, in seconds. */
    private const CHANGE_MAX = 5;
    /** A change that fails so often over the same value has no competitor: the store refuses it. */
    private const REPEATS_MAX = 10;

    public function __construct(private readonly string $key)
    {
    }

    /** The key of a reader's own lock. */
    public function lockOf(string $reader): string
    {
        return $this->keyOf(self::id($reader));
    }

    public function has(string $reader): bool
    {
        $stored = Calls::run([$this->key => ['get_fresh'], $this->lockOf($reader) => ['get_fresh']]);
        return isset(self::parse($stored[$this->key])[self::id($reader)]) && end($stored) === $reader;
    }

    /** Whether another writer than `$token` has the lock, or it is free and another waiter is next. */
    public function areExcluded(string $token): bool
    {
        // A reader does not yield while others read: its process may be one of them, and would wait for itself.
        $excludes = fn(?string $stored): bool => $stored === null
            ? (new Turn($this->key, $token))->isTaken()
            : $stored !== $token && self::parse($stored) === null;
        // Only the owner's value can exclude. If the copy does not, the change of the list decides.
        return $excludes(Calls::copies($this->key)[0])
            && $excludes($stored = Extension::fresh($this->key))
            && !Locks::freeIfDead($this->key, $stored ?? '');
    }

    /** Lists a reader that has just taken or extended its own lock. It replaces the writer `$token`, and no other. */
    public function add(string $reader, float $ttl, string $token): bool
    {
        return $this->change(function (?string $stored) use ($reader, $ttl, $token): ?array {
            $listed = $stored === $token ? [] : self::parse($stored);
            return $listed === null ? null : self::format([self::id($reader) => Extension::ttl($ttl)] + $this->others($listed, $reader));
        });
    }

    /** The last reader frees the lock. False if the list is unchanged. */
    public function remove(string $reader): bool
    {
        return $this->change(function (?string $stored) use ($reader): ?array {
            $listed = self::parse($stored);
            return isset($listed[self::id($reader)]) ? self::format($this->others($listed, $reader)) : null;
        });
    }

    /** Gives the lock to the writer `$token`, unless it has another writer, a live reader other than `$reader`, or a longer waiter. */
    public function replaceBy(string $token, float $ttl, ?string $reader): bool
    {
        $replace = function (?string $stored) use ($token, $ttl, $reader): ?array {
            if ($stored === null && (new Turn($this->key, $token))->isTaken()) {
                return null;
            }
            $listed = $stored === $token ? [] : self::parse($stored);
            return $listed !== null && $this->firstLive($listed, $reader) === null ? [$token, $ttl] : null;
        };
        // The caller has just found the lock taken, and that reply has updated the copy.
        [$copy] = Calls::copies($this->key);
        return ($reader !== null || $copy === null || $replace($copy) !== null) && $this->change($replace);
    }

    /** Sleeps until a reader other than `$reader` may have ended. False if the lock has no readers. */
    public function awaitEnd(?string $reader): bool
    {
        $listed = self::parse(@ephpm_kv_get($this->key));
        if ($listed) {
            $lock = $this->firstLive($listed, $reader);
            Locks::awaitChange($lock ?? $this->key, $lock === null ? null : @ephpm_kv_get($lock));
        }
        return (bool)$listed;
    }

    /** Sleeps until the writer may have ended. */
    public function awaitWriter(): void
    {
        $stored = @ephpm_kv_get($this->key);
        Locks::awaitChange($this->key, self::parse($stored) === null ? $stored : null);
    }

    /** @param \Closure(?string): (array{?string, float}|null) $change gives the next value with its TTL, or null to give up */
    private function change(\Closure $change): bool
    {
        [$until, $repeats, $before] = [hrtime(true) + self::CHANGE_MAX * 1e9, 0, false];
        for ($tries = 1; $repeats < self::REPEATS_MAX && hrtime(true) < $until; $tries++) {
            // The first try starts from the copy. Only the owner's value can make it give up.
            $stored = $tries === 1 ? Calls::copies($this->key)[0] : Extension::fresh($this->key);
            $next = $change($stored);
            if ($next === null && $tries === 1) {
                continue;
            }
            $done = $next === null ? null : Locks::replace($this->key, $stored, ...$next);
            if ($done !== false || ephpm_kv_degraded()) {
                return $done === true;
            }
            [$repeats, $before] = [$stored === $before ? $repeats + 1 : 0, $stored];
            Task::sleep(random_int(0, min(5_000, 200 * $tries)));
        }
        Extension::log('a lock stays unchanged: the extension is disabled, or its key has too many other writes');
        return false;
    }

    /**
     * @param array<string, float> $listed
     * @return array<string, float> without `$reader`, and without those whose lock has ended
     */
    private function others(array $listed, ?string $reader): array
    {
        $listed = $reader === null ? $listed : array_diff_key($listed, [self::id($reader) => 0]);
        $locks = array_map($this->keyOf(...), array_keys($listed));
        $copies = Calls::copies(...$locks);
        // A host without copies asks for all in one message.
        $copies = in_array(null, $copies, true) ? Extension::many($locks) : $copies;
        foreach (array_keys($listed) as $at => $id) {
            // A copy may not have arrived yet, and a refused read looks like a missing key.
            $hasEnded = fn(): bool => ephpm_kv_get_fresh($this->keyOf($id)) === null && !ephpm_kv_degraded();
            if ($copies[$at] === null && function_exists('ephpm_kv_get_fresh') && Extension::logged($hasEnded)) {
                unset($listed[$id]);
            }
        }
        return $listed;
    }

    /**
     * @param array<string, float> $listed
     * @return string|null the key of that reader's lock
     */
    private function firstLive(array $listed, ?string $reader): ?string
    {
        foreach (array_map($this->keyOf(...), array_keys($this->others($listed, $reader))) as $lock) {
            if (!Locks::areNative() || !Locks::freeIfDead($lock, @ephpm_kv_get($lock) ?? '')) {
                return $lock;
            }
        }
        return null;
    }

    /** The tag gives all readers one owner. */
    private function keyOf(string $id): string
    {
        return Extension::key("reader:{{$this->key}}:$id");
    }

    /** The letter keeps it a string as the key of an array. */
    private static function id(string $reader): string
    {
        return 'r' . hash('xxh64', $reader);
    }

    /** @return array<string, float>|null null for a writer */
    private static function parse(?string $stored): ?array
    {
        return match (true) {
            $stored === null => [],
            str_starts_with($stored, self::LIST) => json_decode(substr($stored, strlen(self::LIST)), true, flags: JSON_THROW_ON_ERROR),
            default => null,
        };
    }

    /**
     * @param array<string, float> $listed
     * @return array{?string, float} the value, and a TTL that outlasts every reader
     */
    private static function format(array $listed): array
    {
        return $listed === [] ? [null, 0.0] : [self::LIST . json_encode($listed), max($listed)];
    }
}
