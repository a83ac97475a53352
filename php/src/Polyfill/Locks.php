<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Locks and semaphores, under the keys that the extension uses (src/bridge/calls/locks.rs). */
final class Locks
{
    /** Longest key of a semaphore, in bytes. */
    public const KEY_MAX = 1000;
    /** A token ends with the number of its place, unless that is 0. */
    public const PLACE = '/ place:(\d{1,3})$/D';

    /** No other process releases a lock here, so a wait lasts until a place expires or a signal arrives. */
    public static function take(Store $keys, string $key, int|float $ttl, int|float $wait, int $holders, string $holder): string|false
    {
        $deadline = hrtime(true) + (int)($wait * 1e9);
        do {
            $sleep = $deadline - hrtime(true);
            for ($place = 0; $place < $holders; $place++) {
                $token = $place === 0 ? $holder : "$holder place:$place";
                if ($keys->replace(self::place($key, $place), null, $token, $ttl, 'lock')) {
                    return $token;
                }
                $left = $keys->left(self::place($key, $place));
                $sleep = $left === -1 ? $sleep : min($sleep, max(1, $left) * 1_000_000);
            }
        } while ($sleep > 0 && time_nanosleep(intdiv($sleep, 1_000_000_000), $sleep % 1_000_000_000) === true);
        return false;
    }

    /** The key of the place that a token is for. */
    public static function keyOf(string $key, string $token): string
    {
        return strlen($key) <= self::KEY_MAX && preg_match(self::PLACE, $token, $found) ? self::place($key, (int)$found[1]) : $key;
    }

    private static function place(string $key, int $place): string
    {
        return $place === 0 ? $key : 'place:{' . $key . "}:$place";
    }
}
