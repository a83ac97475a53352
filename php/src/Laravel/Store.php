<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Calls;
use Ephpm\Kv\Codec;
use Ephpm\Kv\Extension;
use Ephpm\Kv\Locks;
use Ephpm\Kv\Once;
use Ephpm\Kv\Space;
use Ephpm\Kv\Task;
use Illuminate\Cache\TaggableStore;
use Illuminate\Contracts\Cache\LockProvider;

/**
 * A Laravel cache store over the keys of the cluster, with tags and locks. In `config/cache.php`:
 * `'stores' => ['cluster' => ['driver' => 'ephpm_kv', 'prefix' => 'shop:']]`.
 *
 * What cannot be done (memory full, a value that is too long) returns false, and PHP's error log has the reason.
 */
final class Store extends TaggableStore implements FlushesLocks, LockProvider
{
    /** From here on, a float cannot hold every integer. */
    private const FLOAT_MAX = 2 ** 53;

    private Space $space;
    private readonly Codec $codec;

    /** @var \WeakMap<object, array<array{mixed}|null>> by task and key: what {@see once()} has read for Laravel */
    private \WeakMap $readAhead;

    /**
     * @param list<string>|bool|null $classes Laravel's `cache.serializable_classes`; null: all
     * @param 'cache'|'keep' $kind with `keep`, full memory evicts no value, and refuses new ones
     * @param 'php'|'igbinary' $serializer of arrays and objects
     * @param 'none'|'zlib' $compression of values from 1 KiB on
     */
    public function __construct(
        string $prefix = 'laravel:cache:',
        array|bool|null $classes = null,
        private readonly string $kind = 'cache',
        string $serializer = 'php',
        string $compression = 'none',
    ) {
        $this->codec = new Codec($serializer, $compression, $classes ?? true);
        $this->readAhead = new \WeakMap();
        $this->setPrefix($prefix);
    }

    public function __clone()
    {
        $this->readAhead = new \WeakMap();
    }

    /** The key of the cluster that stands for a key of this store. */
    public function name(string $key): string
    {
        return $this->space->name($key);
    }

    /** @internal as {@see name()}, for a write that may create the key */
    public function nameToWrite(string $key): string
    {
        $this->space->announce();
        return $this->name($key);
    }

    /**
     * Calls `$load`. If one of the keys is absent, one process does so first, and the others wait.
     *
     * @internal
     * @param non-empty-list<string> $keys
     */
    public function once(array $keys, \Closure $load): mixed
    {
        // Under a lock, this look would cost round trips.
        $isAbsent = fn(string $key): bool => !@ephpm_kv_exists($this->name($key));
        if (!Locks::areHeld() && array_filter($keys, $isAbsent) === []) {
            return $load();
        }
        $task = Task::current();
        // Laravel 13's remember() calls rememberWithWarmth(), which must not wait a second time.
        if (array_key_exists($keys[0], $this->readAhead[$task] ?? [])) {
            return $load();
        }
        if (Locks::areHeld() && !in_array(null, $found = $this->space->getMany($keys), true)) {
            return $this->loadWith($found, $task, $load);
        }
        $reload = fn(): mixed => $this->loadWith($this->space->getMany($keys, fresh: true), $task, $load);
        return Once::run($this->name($keys[0]), $reload);
    }

    public function get($key)
    {
        $key = (string)$key;
        if (count($this->readAhead) > 0 && $found = $this->takeReadAhead([$key])) {
            return $found[$key][0] ?? null;
        }
        // Under its lock, flexible() reads this key to learn whether another process has just computed the value.
        return $this->space->get($key, str_starts_with($key, Repository::CREATED))[0] ?? null;
    }

    public function many(array $keys)
    {
        $keys = array_map(strval(...), array_values($keys));
        $found = $this->takeReadAhead($keys) ?? $this->space->getMany($keys);
        return array_combine($keys, array_map(static fn(string $key): mixed => $found[$key][0] ?? null, $keys));
    }

    public function put($key, $value, $seconds)
    {
        $kind = is_int($value) && self::isCalledByLimiter() ? 'limit' : $this->kind;
        return $this->write([(string)$key => $value], max(1, $seconds), $kind);
    }

    public function putMany(array $values, $seconds)
    {
        return $this->write($values, max(1, $seconds), $this->kind);
    }

    /**
     * Sets the value unless the key is there: of all hosts that try, one does.
     *
     * A value with a TTL is a marker, as the scheduler's mutexes are. A 0 is the start of a count.
     */
    public function add($key, $value, $seconds)
    {
        $stored = $this->codec->encode($value);
        $kind = match (true) {
            is_int($value) && self::isCalledByLimiter() => 'limit',
            $seconds > 0 && $value !== 0 && $this->kind === 'cache' => null,
            default => $this->kind,
        };
        return Extension::claim($this->nameToWrite((string)$key), $stored, $seconds, $kind);
    }

    /**
     * Adds integers, floats and numeric strings. A whole sum is an integer.
     *
     * @return int|float|false false if nothing has changed: one of the two is no number, or the sum does not fit
     */
    public function increment($key, $value = 1)
    {
        return $this->count((string)$key, self::amount($value));
    }

    /** @return int|float|false as with {@see increment()} */
    public function decrement($key, $value = 1)
    {
        $amount = self::amount($value);
        return $this->count((string)$key, $amount === null ? null : -$amount);
    }

    /** @internal deletes a key and returns its value; null for all other callers */
    public function take(string $key): mixed
    {
        $stored = null;
        $taken = Extension::change($this->name($key), static function (?string $found) use (&$stored): ?string {
            $stored = $found;
            return null;
        });
        return $taken ? $this->codec->decode($stored)[0] ?? null : null;
    }

    /** @internal the value of a key; if there is none, the first caller's `$value` is stored. Null without the key's owner */
    public function agree(string $key, mixed $value): mixed
    {
        $stored = null;
        $agreed = Extension::change($this->nameToWrite($key), function (?string $found) use (&$stored, $value): string {
            return $stored = $found ?? $this->codec->encode($value);
        }, $this->kind);
        return $agreed ? $this->codec->decode($stored)[0] ?? null : null;
    }

    public function tags($names)
    {
        return new TaggedCache($this, new TagSet($this, is_array($names) ? $names : func_get_args()));
    }

    public function forever($key, $value)
    {
        return $this->write([(string)$key => $value], 0, $this->kind);
    }

    /** Gives a key that is there another time to live. */
    public function touch($key, $seconds)
    {
        return @ephpm_kv_expire($this->name((string)$key), Extension::ttl(max(1, $seconds)));
    }

    public function forget($key)
    {
        return current($this->space->call([(string)$key => ['del']])) === true;
    }

    /** Clears this store's keys and no others, and frees their memory. Locks are kept. */
    public function flush()
    {
        return $this->space->clear();
    }

    public function flushLocks(): bool
    {
        // The second prefix is that of the further places of funnels.
        return Extension::deletePrefix("{$this->space->prefix}lock:") && Extension::deletePrefix("place:{{$this->space->prefix}lock:");
    }

    public function hasSeparateLockStore(): bool
    {
        return true;
    }

    public function getPrefix()
    {
        return $this->space->prefix;
    }

    public function setPrefix($prefix)
    {
        $this->space = new Space((string)$prefix, $this->codec, $this->kind);
    }

    public function lock($name, $seconds = 0, $owner = null)
    {
        $this->space->announce();
        // The calls under the lock need a generation to guess.
        Locks::areHeld() || $this->space->current();
        return new Lock($this->lockName((string)$name), $seconds, $owner);
    }

    /** @internal the key of the cluster that stands for a lock */
    public function lockName(string $name): string
    {
        return Extension::key("{$this->space->prefix}lock:$name");
    }

    public function restoreLock($name, $owner)
    {
        return $this->lock($name, 0, $owner);
    }

    /** Calls `$load`, whose first read gets `$found`. */
    private function loadWith(array $found, object $task, \Closure $load): mixed
    {
        $this->readAhead[$task] = $found;
        try {
            return $load();
        } finally {
            unset($this->readAhead[$task]);
        }
    }

    /** @param list<string> $keys */
    private function takeReadAhead(array $keys): ?array
    {
        $found = count($this->readAhead) === 0 ? null : $this->readAhead[$task = Task::current()] ?? null;
        if ($found === null || array_diff_key(array_flip($keys), $found) !== []) {
            return null;
        }
        unset($this->readAhead[$task]);
        return $found;
    }

    private function write(array $values, int|float|string $seconds, string $kind): bool
    {
        $set = fn(mixed $value): array => Calls::set($this->codec->encode($value), $seconds, $kind);
        return $this->space->write(array_map($set, $values));
    }

    private function count(string $key, int|float|null $amount): int|float|false
    {
        $name = $this->nameToWrite($key);
        $sum = is_int($amount) ? @ephpm_kv_incr($name, $amount, ...Extension::kind($this->kind)) : false;
        if ($sum !== false || $amount === null) {
            return $sum;
        }
        $changed = Extension::change($name, function (?string $stored) use ($amount, &$sum): string|false {
            $number = $stored === null ? 0 : self::number($this->codec->decode($stored)[0] ?? null);
            $sum = $number === null ? false : self::sum($number, $amount);
            return $sum === false ? false : $this->codec->encode($sum);
        }, $this->kind);
        return $changed ? $sum : false;
    }

    /** False if an integer would overflow, or a float would lose the amount or a whole digit. */
    private static function sum(int|float $number, int|float $amount): int|float|false
    {
        $sum = $number + $amount;
        $fits = is_int($sum) || max(abs($number), abs($amount), abs($sum)) < self::FLOAT_MAX && ($sum != $number || $amount == 0);
        return $fits ? self::number($sum) ?? false : false;
    }

    /** As in PHP's own sums, true is 1, and false and null are 0. */
    private static function amount(mixed $value): int|float|null
    {
        return self::number(is_bool($value) || $value === null ? (int)$value : $value);
    }

    /** An integer if the value is whole. Null if it is no number, or a float that may have lost whole digits. */
    private static function number(mixed $value): int|float|null
    {
        $number = is_numeric($value) ? $value + 0 : null;
        return match (true) {
            !is_float($number) => $number,
            is_nan($number) || abs($number) >= self::FLOAT_MAX => null,
            default => floor($number) === $number ? (int)$number : $number,
        };
    }

    /** Whether Laravel's own rate limiter has called the repository. Its keys and values look like any others. */
    private static function isCalledByLimiter(): bool
    {
        foreach (debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS, 6) as $frame) {
            $class = $frame['class'] ?? \stdClass::class;
            if ($class !== self::class && !is_a($class, \Illuminate\Cache\Repository::class, true)) {
                return is_a($class, \Illuminate\Cache\RateLimiter::class, true);
            }
        }
        return false;
    }
}
