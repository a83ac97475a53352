<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * The keys of one cache, and its values with their types. A clear touches no other cache.
 *
 * @internal
 */
final class Space
{
    private readonly string $generation;

    /** @param list<string>|bool $classes the classes that a value may have, as in unserialize() */
    public function __construct(public readonly string $prefix, private readonly array|bool $classes = true)
    {
        $this->generation = Extension::key($prefix . 'generation');
    }

    /** The key of the cluster that stands for $key: another one after each {@see clear()}. */
    public function name(string $key): string
    {
        return Extension::key($this->prefix . (@ephpm_kv_get($this->generation) ?? '0') . ":$key");
    }

    /** Hides all keys in one step. A delete by prefix could hit another cache, as `app:0:` lies inside `app:`. */
    public function clear(): bool
    {
        return @ephpm_kv_incr($this->generation) !== false;
    }

    /** @return array{mixed}|null the value in a list; null if it is absent or unreadable */
    public function get(string $name, bool $fresh = false): ?array
    {
        return $this->decode($fresh ? Extension::fresh($name) : @ephpm_kv_get($name));
    }

    /** False if the value cannot be serialized or stored. */
    public function set(string $name, mixed $value, int|float $ttl, string $kind = 'cache'): bool
    {
        try {
            return Extension::set($name, self::encode($value), $ttl, $kind);
        } catch (\Exception) {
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
            return $stored === null ? null : [(int)$stored];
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
}
