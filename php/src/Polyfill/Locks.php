<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

use Ephpm\Kv\Turn;

/** Locks and semaphores, under the keys that the extension uses (src/bridge/calls/locks.rs). */
final class Locks
{
    /** Longest key of a semaphore, in bytes. */
    public const KEY_MAX = 1000;
    /** A token ends with the number of its place, unless that is 0. */
    public const PLACE = '/ place:(\d{1,3})$/D';
    private const WIDTHS_MAX = 512;

    /** @var array<int, int> by the hash of a key: at most so many of its places were in use */
    private static array $widths = [];

    /** No other process releases a lock here, so a wait lasts until a place expires or a signal arrives. */
    public static function take(Store $keys, string $key, int|float $ttl, int|float $wait, int $holders, string $holder): string|false
    {
        $deadline = hrtime(true) + (int)($wait * 1e9);
        $turn = new Turn($key, $holder);
        $cell = crc32($key) % self::WIDTHS_MAX;
        $width = strlen($key) > self::KEY_MAX ? 1 : max($holders, self::$widths[$cell] ?? 1);
        $places = array_map(static fn(int $place): string => self::place($key, $place), range(0, $width - 1));
        do {
            $sleep = $deadline - hrtime(true);
            // The holders from a higher limit count, and so does a task of the library that is next.
            $left = array_map($keys->left(...), $turn->namesAnother($keys->get($turn->key)) ? [...$places, $turn->key] : $places);
            if (count(array_diff($left, [-2])) < $holders) {
                $place = array_search(-2, $left, true);
                $token = $place === 0 ? $holder : "$holder place:$place";
                $place === 0 || self::$widths[$cell] = max($place + 1, self::$widths[$cell] ?? 1);
                return $keys->replace($places[$place], null, $token, $ttl, 'lock') ? $token : false;
            }
            foreach (array_diff($left, [-1, -2]) as $milliseconds) {
                $sleep = min($sleep, max(1, $milliseconds) * 1_000_000);
            }
        } while ($sleep > 0 && Sleep::nanoseconds($sleep));
        return false;
    }

    /** @return list<string> the keys of all locks and places, with session ids masked */
    public static function all(Store $keys): array
    {
        return array_values(array_map(Finder::masked(...), preg_grep('/^place:\{.*}:next$/sD', $keys->keysOf(Kind::Locks), PREG_GREP_INVERT)));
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
