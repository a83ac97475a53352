<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Fits the input of frameworks to the extension's limits, and covers what releases 0.1.0 and 0.2.0 lack.
 *
 * @internal
 */
final class Extension
{
    /** The largest limit of `ephpm_ratelimit()`. */
    public const LIMIT_MAX = 4_294_967_295;
    private const KEY_MAX = 1024;
    private const SECONDS_MAX = 315_576_000;
    /** How long a write waits for a new owner of its key, in seconds. A takeover takes about 2. */
    private const TAKEOVER_MAX = 5;
    /** After a wait in vain, no write waits for so many seconds. */
    private const PAUSE = 60;

    /** The end of that pause, by hrtime(). */
    private static int|float $pauseEnd = 0;
    /** Whether the extension's writes take a kind. */
    private static bool $hasKinds;

    /**
     * The last argument of a write, to be unpacked. It is empty for releases before 0.3.0, which throw for it.
     *
     * @param 'cache'|'limit'|'lock'|null $kind
     * @return list<?string>
     */
    public static function kind(?string $kind): array
    {
        self::$hasKinds ??= (new \ReflectionFunction('ephpm_kv_set'))->getNumberOfParameters() > 3;
        return self::$hasKinds ? [$kind] : [];
    }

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
    public static function set(string $key, string $value, int|float|string $seconds, ?string $kind): bool
    {
        try {
            return @ephpm_kv_set($key, $value, self::ttl($seconds), ...self::kind($kind));
        } catch (\ValueError) {
            return false;
        }
    }

    /**
     * Repeats a `setnx` or `cas` while it fails for lack of an owner, until another host has taken over.
     *
     * @param \Closure(): bool $write
     */
    public static function overTakeover(\Closure $write): bool
    {
        $until = hrtime(true) + self::TAKEOVER_MAX * 1e9;
        while (!$write()) {
            if (!ephpm_kv_degraded() || hrtime(true) < self::$pauseEnd) {
                return false;
            }
            if (hrtime(true) >= $until) {
                self::$pauseEnd = hrtime(true) + self::PAUSE * 1e9;
                return false;
            }
            usleep(50_000);
        }
        return true;
    }

    /**
     * A `setnx` that waits for a takeover on the command line, where a false makes a scheduler skip its task.
     * Web requests do not wait: without a quorum they would use up the server's workers.
     */
    public static function claim(string $key, string $value, int|float|string|null $seconds, string $kind): bool
    {
        $write = static fn(): bool => @ephpm_kv_setnx($key, $value, self::ttl($seconds), ...self::kind($kind));
        return PHP_SAPI === 'cli' ? self::overTakeover($write) : $write();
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
