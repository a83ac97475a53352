<?php

declare(strict_types=1);

namespace Ephpm\Kv;

use DateInterval;
use DateTimeImmutable;
use Psr\SimpleCache\CacheInterface;

/**
 * PSR-16 over the keys of the cluster. Works with versions 1 to 3 of psr/simple-cache.
 *
 * Every value comes back with its type. Integers are stored bare, so `ephpm_kv_incr` can count in them. A value that cannot be
 * stored (longer than `ephpm_kv.value_max`, memory full) makes the method return false, and deletes the older value.
 */
final class SimpleCache implements CacheInterface
{
    private readonly Space $space;

    /**
     * @param string $prefix of all keys of this cache; clear() deletes no others
     * @param 'cache'|'keep' $kind with `keep`, full memory evicts no value, and refuses new ones
     */
    public function __construct(string $prefix = 'cache:', string $kind = 'cache')
    {
        $this->space = new Space($prefix, kind: $kind);
    }

    public function get($key, $default = null): mixed
    {
        return ($this->space->get($this->name($key)) ?? [$default])[0];
    }

    /**
     * The value of a key. If it is absent, one process of the cluster computes it, and the others wait for up to 10 s.
     *
     * @param int|DateInterval|null $ttl seconds for which the value is current; null: for ever
     * @param int $stale further seconds for which it is kept. Then one process computes it again, and the others get the old value
     */
    public function remember(string $key, int|DateInterval|null $ttl, callable $compute, int $stale = 0): mixed
    {
        [$name, $seconds] = [$this->name($key), self::seconds($ttl)];
        $stale = $seconds === null ? 0 : max(0, $stale);
        // This mark ends when the value becomes old.
        $current = $this->space->name("current:$key");
        $read = fn(bool $fresh): ?array => $stale === 0 || $this->space->get($current, $fresh) ? $this->space->get($name, $fresh) : null;
        $store = function (mixed $value) use ($name, $current, $seconds, $stale): array {
            if (($seconds ?? 1) > 0 && $this->space->set($name, $value, $seconds + $stale) && $stale !== 0) {
                $this->space->set($current, true, $seconds);
            }
            return [$value];
        };
        if ($found = $read(false)) {
            return $found[0];
        }
        $old = $this->space->get($name);
        return Once::run($name, static fn(): array => $read(true) ?? $store($compute()), $old ? static fn(): array => $old : null)[0];
    }

    public function set($key, $value, $ttl = null): bool
    {
        $name = $this->name($key);
        $seconds = self::seconds($ttl);
        if ($seconds !== null && $seconds <= 0) {
            return Extension::delete($name);
        }
        return $this->space->set($name, $value, $seconds ?? 0);
    }

    public function delete($key): bool
    {
        return Extension::delete($this->name($key));
    }

    public function clear(): bool
    {
        return $this->space->clear();
    }

    public function getMultiple($keys, $default = null): iterable
    {
        [$keys, $values] = [self::each($keys), []];
        foreach (Extension::many(array_map($this->name(...), $keys)) as $at => $stored) {
            $values[$keys[$at]] = ($this->space->decode($stored) ?? [$default])[0];
        }
        return StringKeys::of($values);
    }

    public function setMultiple($values, $ttl = null): bool
    {
        if (!is_iterable($values)) {
            throw new InvalidKey('values must be iterable, not ' . get_debug_type($values));
        }
        $items = [];
        foreach ($values as $key => $value) {
            // A key that looks like a number is one in an array.
            $items[] = [InvalidKey::check(is_int($key) ? (string)$key : $key), $value];
        }
        $all = true;
        foreach ($items as [$key, $value]) {
            $all = $this->set($key, $value, $ttl) && $all;
        }
        return $all;
    }

    public function deleteMultiple($keys): bool
    {
        return Extension::delete(...array_map($this->name(...), self::each($keys)));
    }

    public function has($key): bool
    {
        return $this->space->get($this->name($key)) !== null;
    }

    /** @return list<mixed> */
    private static function each(mixed $keys): array
    {
        if (!is_iterable($keys)) {
            throw new InvalidKey('keys must be iterable, not ' . get_debug_type($keys));
        }
        $list = [];
        foreach ($keys as $key) {
            $list[] = $key;
        }
        return $list;
    }

    private function name(mixed $key): string
    {
        return $this->space->name(InvalidKey::check($key));
    }

    private static function seconds(mixed $ttl): ?int
    {
        if ($ttl instanceof DateInterval) {
            $now = new DateTimeImmutable('@0');
            return $now->add($ttl)->getTimestamp();
        }
        if ($ttl !== null && !is_int($ttl)) {
            throw new InvalidKey('a TTL is null, an int or a DateInterval, not ' . get_debug_type($ttl));
        }
        return $ttl;
    }
}
