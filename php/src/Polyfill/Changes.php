<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** The changes of rules at run time. The polyfill limits no request, so it takes any rule and only lists them. */
final class Changes
{
    /** @var array<string, array{rule: string, to: string, client: ?string, ttl: ?float}> `ttl` is the time of its end */
    private static array $all = [];

    public static function set(string $rule, string $to, ?string $client, int|float $ttl): bool
    {
        $end = $ttl > 0 ? self::now() + $ttl : null;
        // A change for a time lies over the standing one, and a new standing one ends it.
        $key = "$rule\0$client\0";
        unset(self::$all["{$key}timed"]);
        $change = ['rule' => $rule, 'to' => $to, 'client' => $client, 'ttl' => $end];
        self::$all[$end === null ? $key : "{$key}timed"] = $change;
        ksort(self::$all, SORT_STRING);
        return true;
    }

    /** @return list<array{rule: string, to: string, client: ?string, ttl: ?float}> */
    public static function all(): array
    {
        $changes = [];
        foreach (self::$all as $change) {
            $change['ttl'] = $change['ttl'] === null ? null : $change['ttl'] - self::now();
            if (($change['ttl'] ?? 1) > 0) {
                $changes[] = $change;
            }
        }
        return $changes;
    }

    public static function clear(?string $rule, ?string $client): int
    {
        $before = count(self::all());
        foreach (self::$all as $key => $change) {
            $isEvery = $rule === null && $client === null;
            if ($isEvery || ($change['client'] === $client && $change['rule'] === ($rule ?? $change['rule']))) {
                unset(self::$all[$key]);
            }
        }
        return $before - count(self::all());
    }

    private static function now(): float
    {
        return (float)hrtime(true) / 1e9;
    }
}
