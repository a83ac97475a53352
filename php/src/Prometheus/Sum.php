<?php

declare(strict_types=1);

namespace Ephpm\Kv\Prometheus;

use Ephpm\Kv\Extension;

/**
 * A sum with twelve decimal places, in three counters: units, millionths, and millionths of those.
 * A single counter for the fraction would overflow after some million additions.
 *
 * @internal
 */
final class Sum
{
    private const MILLION = 1_000_000;

    /** @return array{string, string, string} */
    public static function keys(string $key): array
    {
        return [$key, "$key:micro", "$key:pico"];
    }

    public static function add(string $key, int|float $amount): void
    {
        if (is_float($amount) && !(abs($amount) < PHP_INT_MAX)) {
            Extension::log('a metric leaves out an amount that is not a number below 2^63');
            return;
        }
        // All parts have the amount's sign, so a scrape between them never sees a counter fall.
        $fraction = (int)round(($amount - (int)$amount) * self::MILLION ** 2);
        foreach (array_filter([(int)$amount, intdiv($fraction, self::MILLION), $fraction % self::MILLION]) as $at => $part) {
            ephpm_kv_incr_async(self::keys($key)[$at], $part);
        }
    }

    /** @return list<int> the parts at their owner */
    public static function freshParts(string $key): array
    {
        return array_map(static fn(string $part): int => (int)ephpm_kv_get_fresh($part), self::keys($key));
    }

    public static function total(int|float $units, int $micro, int $pico): int|float
    {
        $micro += intdiv($pico, self::MILLION);
        $units += intdiv($micro, self::MILLION);
        $fraction = $micro % self::MILLION * self::MILLION + $pico % self::MILLION;
        // A small sum stays an integer until the division, so it is rounded only once.
        return $fraction === 0 ? $units : ($units * self::MILLION ** 2 + $fraction) / self::MILLION ** 2;
    }
}
