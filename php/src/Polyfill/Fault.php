<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** What is wrong with arguments. */
final class Fault
{
    /** Longest TTL and window in seconds: ten years. */
    private const SECONDS_MAX = 315_576_000;

    /** What an argument of this name is told; null: nothing is wrong with it. */
    public static function of(string $name, mixed $value): ?string
    {
        return match ($name) {
            'pattern', 'prefix' => self::longer($value ?? '', 1024),
            'cursor' => (is_int($value) ? $value >= 0 : preg_match('/^0(\.([0-9a-f]{2})+)?$/D', $value))
                ? null : 'must be "0" or come from the previous page',
            'count' => $value < 1 ? 'must be greater than 0' : null,
            'user' => $value === '' || strlen($value) > 256 ? 'must have 1 to 256 bytes' : null,
            'key', 'client', 'rule', 'to' => $value === '' ? 'must not be empty' : self::longer($value ?? '', 1024),
            'value', 'expected', 'new', 'token' => self::longer($value ?? '', Host::here()->valueMax),
            'ttl', 'wait' => self::ofSeconds($value, $value >= 0, 'must be greater than or equal to 0'),
            'window', 'seconds' => $value === null ? null : self::ofSeconds($value, $value > 0, 'must be greater than 0'),
            'limit' => $value < 1 || $value > 4_294_967_295 ? 'must be between 1 and 4294967295' : null,
            'hits', 'misses' => $value < 0 || $value > 4_294_967_295 ? 'must be between 0 and 4294967295' : null,
            'holders' => $value < 1 || $value > 1000 ? 'must be between 1 and 1000' : null,
            'holder' => $value !== null && ($value === '' || strlen($value) > 200 || preg_match(Locks::PLACE, $value))
                ? 'must have 1 to 200 bytes, and must not end with " place:" and a number' : null,
            'policy' => isset(Rule::POLICIES[$value]) ? null : 'must be "fixed", "sliding", "gcra" or "allowance"',
            'kind' => $value === null || isset(Kind::NAMED[$value]) ? null : 'must be "cache", "keep", "limit", "lock", "marker" or null',
            default => null,
        };
    }

    private static function longer(string $value, int $most): ?string
    {
        return strlen($value) > $most ? "must be at most $most bytes long" : null;
    }

    private static function ofSeconds(int|float $seconds, bool $fits, string $fault): ?string
    {
        return match (true) {
            !is_finite($seconds) => 'must be finite',
            !$fits => $fault,
            $seconds > self::SECONDS_MAX => 'must be at most ' . self::SECONDS_MAX . ' seconds',
            default => null,
        };
    }

    /** A key as messages show it: printable, and not too long. */
    public static function shown(string $key): string
    {
        $hex = static fn(array $byte): string => sprintf('\x%02X', ord($byte[0]));
        $printable = preg_replace_callback('/[^ -~]/', $hex, addcslashes(substr($key, 0, 64), '"\\'));
        return $printable . (strlen($key) > 64 ? '...' : '');
    }
}
