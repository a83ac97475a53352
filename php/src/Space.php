<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * The keys of one cache, and its values with their types. A clear touches no other cache.
 *
 * A key is the prefix, the generation, a colon and the name. So the cache `tenant:1:` lies inside generation 1 of the cache `tenant:`.
 * Such a cache announces itself with its generation key, and a clear of the outer cache spares it.
 *
 * @internal
 */
final class Space
{
    private const GENERATION = 'generation';
    /** The longest prefix whose keys a clear deletes. A longer one might not fit into a pattern. */
    private const PREFIX_MAX = 480;

    private readonly string $generation;

    /** @param list<string>|bool $classes the classes that a value may have, as in unserialize() */
    public function __construct(public readonly string $prefix, private readonly array|bool $classes = true, private readonly string $kind = 'cache')
    {
        Extension::checkKind($kind);
        $this->generation = Extension::key($prefix . self::GENERATION);
    }

    /** The key of the cluster that stands for $key: another one after each {@see clear()}. */
    public function name(string $key): string
    {
        return Extension::key($this->prefix . (@ephpm_kv_get($this->generation) ?? '0') . ":$key");
    }

    /** Announces keys that have no generation. The `#` keeps the announcement apart from a key named "generation". */
    public static function announcePrefix(string $prefix): void
    {
        (new self("$prefix#"))->announce();
    }

    /** Protects the keys under this prefix from the clear of another cache. Call it before a write. */
    public function announce(): void
    {
        // Only a prefix with a digit before a colon can lie inside a generation.
        if (preg_match('/\d:/', $this->prefix) && !@ephpm_kv_exists($this->generation)) {
            @ephpm_kv_incr($this->generation, 0);
        }
    }

    /** Hides all keys in one step, and then frees their memory. What cannot be deleted safely is left to eviction. */
    public function clear(): bool
    {
        $generation = Extension::logged(fn(): int|false => ephpm_kv_incr($this->generation)) ?? false;
        if ($generation !== false && strlen($this->prefix) <= self::PREFIX_MAX && function_exists('ephpm_kv_scan')) {
            $this->deleteOwn($this->prefix . ($generation - 1) . ':');
        }
        return $generation !== false;
    }

    /** @return array{mixed}|null the value in a list; null if it is absent or unreadable */
    public function get(string $name, bool $fresh = false): ?array
    {
        return $this->decode($fresh ? Extension::fresh($name) : @ephpm_kv_get($name));
    }

    /** False if the value cannot be serialized or stored. The older value is deleted then, unless it is kept. */
    public function set(string $name, mixed $value, int|float $ttl): bool
    {
        $this->announce();
        try {
            return Extension::cache($name, self::encode($value), $ttl, $this->kind);
        } catch (\Exception $exception) {
            Extension::log("cannot serialize a value: {$exception->getMessage()}");
            $this->kind === 'keep' || Extension::delete($name);
            return false;
        }
    }

    /** Integers are stored bare, so that they can be counted in. */
    public static function encode(mixed $value): string
    {
        return is_int($value) ? (string)$value : serialize($value);
    }

    /** @return array{mixed}|null as with {@see get()} */
    public function decode(?string $stored): ?array
    {
        if ($stored === null || is_numeric($stored)) {
            return $stored === null ? null : [$stored + 0];
        }
        $callback = ini_set('unserialize_callback_func', self::class . '::refuseClass');
        try {
            $value = @unserialize($stored, ['allowed_classes' => $this->classes]);
            return $value === false && $stored !== 'b:0;' ? null : [$value];
        } catch (\Throwable) {
            return null;
        } finally {
            ini_set('unserialize_callback_func', (string)$callback);
        }
    }

    /** PHP calls it for a class that no longer exists. */
    public static function refuseClass(string $class): never
    {
        throw new \DomainException("there is no class $class");
    }

    /** Deletes the keys that begin with `$old`, except those of other caches. */
    private function deleteOwn(string $old): void
    {
        $others = $this->othersInside($old);
        if ($others === []) {
            Extension::deletePrefix($old);
        } elseif ($others !== null) {
            $cursor = '0';
            do {
                [$cursor, $keys] = @ephpm_kv_scan($cursor, self::literal($old) . '*');
                foreach ($keys as $key) {
                    self::hasPrefix($key, $others) || @ephpm_kv_del(Extension::key($key));
                }
            } while ($cursor !== '0' && !ephpm_kv_degraded());
        }
    }

    /** @return array<true>|null as keys, how the keys of other caches under `$old` begin; null if some may be missing */
    private function othersInside(string $old): ?array
    {
        $keys = @ephpm_kv_keys(self::literal($this->prefix) . '*' . self::GENERATION);
        // A list has stars in place of what looks like a session id. If it lacks our own key, it may lack others too.
        if (ephpm_kv_degraded() || !in_array($this->generation, $keys, true)) {
            return null;
        }
        $starts = [];
        foreach (array_filter($keys, static fn(string $key): bool => str_starts_with($key, $old)) as $key) {
            $prefix = substr($key, 0, -strlen(self::GENERATION));
            if (str_contains($prefix, '***') || str_ends_with($prefix, '#')) {
                $starts[rtrim(explode('***', $prefix)[0], '#')] = true;
            } elseif (is_numeric(@ephpm_kv_get($key))) {
                // A cached value can be named like a generation key too, but it is rarely an integer.
                foreach ([...range(0, 9), 'lock:', self::GENERATION] as $start) {
                    $starts[$prefix . $start] = true;
                }
            }
        }
        return $starts;
    }

    /** @param array<true> $prefixes by prefix */
    private static function hasPrefix(string $key, array $prefixes): bool
    {
        for ($length = strlen($key); $length > 0; $length--) {
            if (isset($prefixes[substr($key, 0, $length)])) {
                return true;
            }
        }
        return false;
    }

    private static function literal(string $text): string
    {
        return addcslashes($text, '*?[\\');
    }
}
