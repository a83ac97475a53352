<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Fits the input of frameworks to the extension's limits, and covers functions that release 0.1.0 lacks.
 *
 * @internal
 */
final class Extension
{
    /** The largest limit of `ephpm_ratelimit()`. */
    public const LIMIT_MAX = 4_294_967_295;
    private const KEY_MAX = 1024;
    private const SECONDS_MAX = 315_576_000;

    /** A longer key keeps its beginning, so that a prefix finds it. A hash replaces the rest. */
    public static function key(string $key): string
    {
        return strlen($key) <= self::KEY_MAX ? $key : substr($key, 0, self::KEY_MAX - 65) . '#' . hash('sha256', $key);
    }

    /** Seconds from 0, which is no expiry, to ten years. */
    public static function ttl(int|float|string|null $seconds): float
    {
        return max(0, min(self::SECONDS_MAX, (float)$seconds));
    }

    /** Reads at the key's owner. */
    public static function fresh(string $key): ?string
    {
        return function_exists('ephpm_kv_get_fresh') ? @ephpm_kv_get_fresh($key) : @ephpm_kv_get($key);
    }

    /** False if the value is longer than `ephpm_kv.value_max`, or memory is full. */
    public static function set(string $key, string $value, int|float|string $seconds): bool
    {
        try {
            return @ephpm_kv_set($key, $value, self::ttl($seconds));
        } catch (\ValueError) {
            return false;
        }
    }

    /** False if a host may still have such keys. */
    public static function deletePrefix(string $prefix): bool
    {
        if (!function_exists('ephpm_kv_del_prefix')) {
            return false;
        }
        @ephpm_kv_del_prefix(substr($prefix, 0, self::KEY_MAX - 65));
        return !ephpm_kv_degraded();
    }
}
