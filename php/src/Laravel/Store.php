<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Extension;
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

    /** @var \WeakMap<object, list<string>> by task: the keys that it reads at their owner, during {@see once()} */
    private \WeakMap $fresh;

    /**
     * @param list<string>|bool|null $classes Laravel's `cache.serializable_classes`; null: all
     * @param 'cache'|'keep' $kind with `keep`, full memory evicts no value, and refuses new ones
     */
    public function __construct(string $prefix = 'laravel:cache:', private readonly array|bool|null $classes = null, private readonly string $kind = 'cache')
    {
        $this->fresh = new \WeakMap();
        $this->setPrefix($prefix);
    }

    public function __clone()
    {
        $this->fresh = clone $this->fresh;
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
        // Laravel 13's remember() calls rememberWithWarmth(), which must not wait a second time.
        if ($keys === $this->freshKeys() || array_filter($keys, fn(string $key): bool => !@ephpm_kv_exists($this->name($key))) === []) {
            return $load();
        }
        [$task, $before] = [Task::current(), $this->freshKeys()];
        $this->fresh[$task] = $keys;
        try {
            return Once::run($this->name($keys[0]), $load);
        } finally {
            $before === [] ? $this->fresh->offsetUnset($task) : $this->fresh[$task] = $before;
        }
    }

    public function get($key)
    {
        // Under its lock, flexible() reads this key to learn whether another process has just computed the value.
        $fresh = in_array((string)$key, $this->freshKeys(), true) || str_starts_with((string)$key, Repository::CREATED);
        return $this->space->get($this->name((string)$key), $fresh)[0] ?? null;
    }

    public function many(array $keys)
    {
        $names = array_map(fn($key): string => $this->name((string)$key), array_values($keys));
        $stored = array_intersect($keys, $this->freshKeys()) ? array_map(Extension::fresh(...), $names) : Extension::many($names);
        return array_combine($keys, array_map(fn(?string $value): mixed => $this->space->decode($value)[0] ?? null, $stored));
    }

    public function put($key, $value, $seconds)
    {
        $kind = is_int($value) && self::isCalledByLimiter() ? 'limit' : $this->kind;
        return Extension::cache($this->nameToWrite((string)$key), Space::encode($value), max(1, $seconds), $kind);
    }

    public function putMany(array $values, $seconds)
    {
        $names = array_map(fn($key): string => $this->nameToWrite((string)$key), array_keys($values));
        [$stored, $all] = [array_combine($names, array_map(Space::encode(...), $values)), true];
        foreach (Extension::cacheAtOnce($stored, max(1, $seconds), $this->kind) ? [] : $stored as $name => $value) {
            $all = Extension::cache($name, $value, max(1, $seconds), $this->kind) && $all;
        }
        return $all;
    }

    /**
     * Sets the value unless the key is there: of all hosts that try, one does.
     *
     * A value with a TTL is a marker, as the scheduler's mutexes are. A 0 is the start of a count.
     */
    public function add($key, $value, $seconds)
    {
        $stored = Space::encode($value);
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
        return $taken ? $this->space->decode($stored)[0] ?? null : null;
    }

    /** @internal the value of a key; if there is none, the first caller's `$value` is stored. Null without the key's owner */
    public function agree(string $key, mixed $value): mixed
    {
        $stored = null;
        $agreed = Extension::change($this->nameToWrite($key), static function (?string $found) use (&$stored, $value): string {
            return $stored = $found ?? Space::encode($value);
        }, $this->kind);
        return $agreed ? $this->space->decode($stored)[0] ?? null : null;
    }

    public function tags($names)
    {
        return new TaggedCache($this, new TagSet($this, is_array($names) ? $names : func_get_args()));
    }

    public function forever($key, $value)
    {
        return Extension::cache($this->nameToWrite((string)$key), Space::encode($value), 0, $this->kind);
    }

    /** Gives a key that is there another time to live. */
    public function touch($key, $seconds)
    {
        return @ephpm_kv_expire($this->name((string)$key), Extension::ttl(max(1, $seconds)));
    }

    public function forget($key)
    {
        return Extension::logged(fn(): int => ephpm_kv_del($this->name((string)$key))) === 1;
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
        $this->space = new Space((string)$prefix, $this->classes ?? true, $this->kind);
    }

    public function lock($name, $seconds = 0, $owner = null)
    {
        $this->space->announce();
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

    /** @return list<string> */
    private function freshKeys(): array
    {
        return count($this->fresh) === 0 ? [] : $this->fresh[Task::current()] ?? [];
    }

    private function count(string $key, int|float|null $amount): int|float|false
    {
        $name = $this->nameToWrite($key);
        $sum = is_int($amount) ? @ephpm_kv_incr($name, $amount, ...Extension::kind($this->kind)) : false;
        if ($sum !== false || $amount === null) {
            return $sum;
        }
        $changed = Extension::change($name, function (?string $stored) use ($amount, &$sum): string|false {
            $number = $stored === null ? 0 : self::number($this->space->decode($stored)[0] ?? null);
            $sum = $number === null ? false : self::sum($number, $amount);
            return $sum === false ? false : Space::encode($sum);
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
