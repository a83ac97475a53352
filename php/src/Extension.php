<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Fits the input of frameworks to the extension's limits, and covers what earlier releases lack.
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
    /** How long a change competes with other writes of its key, in seconds. */
    private const CHANGE_MAX = 5;
    /** A change that fails so often over the same value has no competitor: the store refuses it. */
    private const REPEATS_MAX = 10;

    /** The end of that pause, by hrtime(). */
    private static int|float $pauseEnd = 0;
    /** Until this time, by hrtime(), no further failure is logged. */
    private static int|float $silenceEnd = 0;
    /** Whether the extension's writes take a kind. */
    private static bool $hasKinds;
    /** Whether it has the kind `keep`. */
    private static bool $hasKeep;

    /**
     * The last argument of a write, to be unpacked. It is empty for releases before 0.3.0, which throw for it.
     *
     * @param 'cache'|'keep'|'limit'|'lock'|null $kind
     * @return list<?string>
     */
    public static function kind(?string $kind): array
    {
        self::$hasKinds ??= (new \ReflectionFunction('ephpm_kv_set'))->getNumberOfParameters() > 3;
        self::$hasKeep ??= (new \ReflectionFunction('ephpm_kv_append'))->getNumberOfParameters() > 2;
        return match (true) {
            !self::$hasKinds => [],
            !self::$hasKeep && $kind === 'keep' => ['lock'],
            default => [$kind],
        };
    }

    /** @throws \InvalidArgumentException unless the values of a cache can have this kind */
    public static function checkKind(string $kind): void
    {
        in_array($kind, ['cache', 'keep'], true) || throw new \InvalidArgumentException("The kind must be \"cache\" or \"keep\", not \"$kind\".");
    }

    /** A longer key keeps its beginning, so that a prefix finds it. A hash replaces the rest. */
    public static function key(string $key, int $max = self::KEY_MAX): string
    {
        return strlen($key) <= $max ? $key : substr($key, 0, $max - 65) . '#' . hash('sha256', $key);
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

    /**
     * Reads with one message for each owner that must be asked. After a refusal it reads each key, so that only the refused one is missing.
     *
     * @param list<string> $keys
     * @return list<?string>
     */
    public static function many(array $keys): array
    {
        return (count($keys) > 1 && function_exists('ephpm_kv_mget') ? @ephpm_kv_mget($keys) : false)
            ?: array_map(static fn(string $key): ?string => @ephpm_kv_get($key), $keys);
    }

    /** False if the value is longer than `ephpm_kv.value_max`, or memory is full. The older value stays then. */
    public static function set(string $key, string $value, int|float|string $seconds, ?string $kind): bool
    {
        return self::logged(static fn(): bool => ephpm_kv_set($key, $value, self::ttl($seconds), ...self::kind($kind))) ?? false;
    }

    /** True if the keys are gone, also if they were not there. */
    public static function delete(string ...$keys): bool
    {
        return !in_array(null, Calls::run(array_fill_keys($keys, ['del'])), true);
    }

    /**
     * Replaces a value by what `$change` makes of it, in one step. The key keeps its expiry and its kind; a new one gets `$kind`.
     *
     * @param \Closure(?string): (string|false|null) $change may run several times. Null is no key, and false gives up
     * @return bool false if nothing has changed: `$change` gave up, the store refused, or no owner answered
     */
    public static function change(string $key, \Closure $change, string $kind = 'cache'): bool
    {
        [$until, $repeats, $before] = [hrtime(true) + self::CHANGE_MAX * 1e9, 0, false];
        for ($tries = 1; $repeats < self::REPEATS_MAX && hrtime(true) < $until; $tries++) {
            $stored = self::fresh($key);
            $new = $change($stored);
            if ($new === false || $new === $stored) {
                return $new !== false;
            }
            // A key that has expired since the read must not come back without an expiry.
            $left = $stored === null || $new === null ? -1 : self::freshPttl($key);
            $rest = [self::ttl($left / 1000), ...self::kind($stored === null ? $kind : null)];
            $done = $left === -1 || $left > 0 ? self::logged(static fn(): bool => ephpm_kv_cas($key, $stored, $new, ...$rest)) : false;
            if ($done !== false) {
                return $done === true;
            }
            if (ephpm_kv_degraded()) {
                break;
            }
            [$repeats, $before] = [$stored === $before ? $repeats + 1 : 0, $stored];
            Task::sleep(random_int(0, min(2_000, 100 * $tries)));
        }
        self::log('a value stays unchanged: its key has no reachable owner, or too many other writes');
        return false;
    }

    /**
     * Calls the extension, and logs a refusal. Frameworks would turn its warning into an exception.
     *
     * @template T
     * @param \Closure(): T $call
     * @return T|null null on a refusal, and for a value that is too long
     */
    public static function logged(\Closure $call): mixed
    {
        $refusal = null;
        set_error_handler(static function (int $level, string $message) use (&$refusal): bool {
            $refusal = $message;
            return true;
        }, E_WARNING | E_USER_WARNING);
        try {
            $result = $call();
        } catch (\ValueError $error) {
            [$result, $refusal] = [null, $error->getMessage()];
        } finally {
            restore_error_handler();
        }
        $refusal === null || self::log($refusal);
        return $refusal === null ? $result : null;
    }

    /** Writes to PHP's error log: at most one line a minute in each request, or in each worker of a long-running server. */
    public static function log(string $failure): void
    {
        if (hrtime(true) >= self::$silenceEnd) {
            self::$silenceEnd = hrtime(true) + 60e9;
            error_log("ephpm/kv: $failure");
        }
    }

    /**
     * Repeats a conditional write while it fails for lack of an owner, until another host has taken over.
     *
     * @param \Closure(): ?bool $write null is a refusal, which a takeover does not end
     */
    public static function overTakeover(\Closure $write): bool
    {
        $until = hrtime(true) + self::TAKEOVER_MAX * 1e9;
        while (!$done = $write()) {
            if ($done === null || !ephpm_kv_degraded() || hrtime(true) < self::$pauseEnd || ephpm_kv_info()['state'] === 'disabled') {
                return false;
            }
            if (hrtime(true) >= $until) {
                self::$pauseEnd = hrtime(true) + self::PAUSE * 1e9;
                return false;
            }
            Task::sleep(50_000);
        }
        return true;
    }

    /**
     * A `setnx` that waits for a takeover in a command, where a false makes a scheduler skip its task.
     * Web requests do not wait: without a quorum they would use up the server's workers.
     */
    public static function claim(string $key, string $value, int|float|string|null $seconds, ?string $kind): bool
    {
        $write = static fn(): bool
            => self::logged(static fn(): bool => ephpm_kv_setnx($key, $value, self::ttl($seconds), ...self::kind($kind))) ?? false;
        return Task::isCommand() ? self::overTakeover($write) : $write();
    }

    /** False if a host may still have such keys. */
    public static function deletePrefix(string $prefix): bool
    {
        if (!function_exists('ephpm_kv_del_prefix')) {
            return false;
        }
        $deleted = self::logged(static fn(): int => ephpm_kv_del_prefix(substr($prefix, 0, self::KEY_MAX - 65)));
        return $deleted !== null && !ephpm_kv_degraded();
    }

    /** The owner's remaining time of a key. This `cas` never changes anything, but its reply updates this host's copy. */
    private static function freshPttl(string $key): int
    {
        return @ephpm_kv_cas($key, null, null) || ephpm_kv_degraded() ? -2 : @ephpm_kv_pttl($key);
    }
}
