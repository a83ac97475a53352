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
     * @param 'php'|'igbinary' $serializer of arrays and objects
     * @param 'none'|'zlib' $compression of values from 1 KiB on
     */
    public function __construct(
        string $prefix = 'cache:',
        string $kind = 'cache',
        string $serializer = 'php',
        string $compression = 'none',
    ) {
        $this->space = new Space($prefix, new Codec($serializer, $compression), $kind);
    }

    public function get($key, $default = null): mixed
    {
        return (self::counted($this->space->get(InvalidKey::check($key))) ?? [$default])[0];
    }

    /**
     * The value of a key. If it is absent, one process of the cluster computes it, and the others wait for up to 10 s.
     *
     * @param int|DateInterval|null $ttl seconds for which the value is current; null: for ever
     * @param int $stale further seconds for which it is kept. Then one process computes it again, and the others get the old value
     */
    public function remember(string $key, int|DateInterval|null $ttl, callable $compute, int $stale = 0): mixed
    {
        [$key, $seconds] = [InvalidKey::check($key), self::seconds($ttl)];
        $stale = $seconds === null ? 0 : max(0, $stale);
        // This mark ends when the value becomes old.
        $current = "current:$key";
        $read = fn(bool $fresh): ?array
            => $stale === 0 || $this->space->get($current, $fresh) ? $this->space->get($key, $fresh) : null;
        if ($found = self::counted($read(false))) {
            return $found[0];
        }
        $old = $stale === 0 ? null : $this->space->get($key);
        $store = function () use ($key, $current, $seconds, $stale, $compute): array {
            // A clear during the computation must hide its result too.
            $generation = $this->space->seen();
            $value = $compute();
            $ttl = $seconds === null ? null : $seconds + $stale;
            if (($seconds ?? 1) > 0 && $this->space->set([$key => [$value, $ttl]], $generation) && $stale !== 0) {
                $this->space->set([$current => [true, $seconds]], $generation);
            }
            return [$value];
        };
        $load = static fn(): array => $read(true) ?? $store();
        return Once::run($this->space->name($key), $load, $old ? static fn(): array => $old : null)[0];
    }

    public function set($key, $value, $ttl = null): bool
    {
        return $this->space->set([InvalidKey::check($key) => [$value, self::seconds($ttl)]]);
    }

    public function delete($key): bool
    {
        return $this->space->delete(InvalidKey::check($key));
    }

    public function clear(): bool
    {
        return $this->space->clear();
    }

    public function getMultiple($keys, $default = null): iterable
    {
        $found = array_map(self::counted(...), $this->space->getMany(self::each($keys)));
        return StringKeys::of(array_map(static fn(?array $it): mixed => ($it ?? [$default])[0], $found));
    }

    public function setMultiple($values, $ttl = null): bool
    {
        if (!is_iterable($values)) {
            throw new InvalidKey('values must be iterable, not ' . get_debug_type($values));
        }
        $items = [];
        foreach ($values as $key => $value) {
            // A key that looks like a number is one in an array.
            $items[InvalidKey::check(is_int($key) ? (string)$key : $key)] = [$value, self::seconds($ttl)];
        }
        return $this->space->set($items);
    }

    public function deleteMultiple($keys): bool
    {
        return $this->space->delete(...self::each($keys));
    }

    public function has($key): bool
    {
        return self::counted($this->space->get(InvalidKey::check($key))) !== null;
    }

    /**
     * @param array{mixed}|null $found
     * @return array{mixed}|null
     */
    private static function counted(?array $found): ?array
    {
        Lookups::count($found !== null);
        return $found;
    }

    /** @return list<string> */
    private static function each(mixed $keys): array
    {
        if (!is_iterable($keys)) {
            throw new InvalidKey('keys must be iterable, not ' . get_debug_type($keys));
        }
        $list = [];
        foreach ($keys as $key) {
            $list[] = InvalidKey::check($key);
        }
        return $list;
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
