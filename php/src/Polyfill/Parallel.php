<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** The calls of `ephpm_kv_parallel()`. */
final class Parallel
{
    private const CALLS_MAX = 4096;
    private const NO_CALL = 'be a list of a known name and its arguments';

    /**
     * @param array<mixed> $calls by key
     * @return array<mixed> by key
     */
    public static function run(Call $function, array $calls): array
    {
        $steps = [];
        foreach (array_keys($calls) as $key) {
            if (count($steps) === self::CALLS_MAX) {
                $function->fail('calls', 'must contain at most 4096 calls');
            }
            $function->checkKeys('calls', [$key]);
            try {
                $steps[$key] = self::step((string) $key, $calls[$key]);
            } catch (\DomainException $fault) {
                $shown = Fault::shown(Finder::masked((string) $key));
                $function->fail('calls', "is invalid: the call for key \"$shown\" must {$fault->getMessage()}");
            }
        }
        $results = [];
        foreach ($steps as $key => [$operation, $body]) {
            $results[$key] = $function->run($operation, null, $body, (string) $key);
        }
        return $results;
    }

    /** @return array{string, \Closure(Store): mixed} the operation's name in the metrics, and what it does */
    private static function step(string $key, mixed $call): array
    {
        if (!is_array($call) || array_diff_key(array_values($call), $call) !== []) {
            throw new \DomainException(self::NO_CALL);
        }
        $is = static fn(string $name, int ...$counts): bool
            => ($call[0] ?? null) === $name && in_array(count($call) - 1, $counts, true);
        if ($is('get', 0) || $is('get_fresh', 0) || $is('get_copy', 0)) {
            return ['get', static fn(Store $keys) => $keys->get($key)];
        }
        if ($is('del', 0)) {
            return ['del', static fn(Store $keys) => $keys->delete($key)];
        }
        if ($is('cas', 2, 3, 4)) {
            $expected = isset($call[1]) ? self::value($call[1]) : null;
            $new = isset($call[2]) ? self::value($call[2]) : null;
            $ttl = self::ttl($call[3] ?? 0);
            $kind = self::kind($call[4] ?? null);
            return ['cas', static fn(Store $keys) => $keys->replace($key, $expected, $new, $ttl, $kind)];
        }
        if (!$is('set', 1, 2, 3) && !$is('fill', 1, 2) && !$is('unlock_async', 1)) {
            throw new \DomainException(self::NO_CALL);
        }
        $value = self::value($call[1]);
        $ttl = self::ttl($call[2] ?? 0);
        $kind = self::kind($call[3] ?? null);
        return match ($call[0]) {
            'set' => ['set', static fn(Store $keys) => $keys->set($key, $value, $ttl, $kind)],
            'fill' => ['setnx', static fn(Store $keys) => $keys->replace($key, null, $value, $ttl, 'cache')],
            default => ['cas', static function (Store $keys) use ($key, $value): void {
                $keys->replace(Locks::keyOf($key, $value), $value, null, 0, null);
            }],
        };
    }

    private static function value(mixed $value): string
    {
        return is_string($value) && Fault::of('value', $value) === null
            ? $value
            : throw new \DomainException('have values that are strings no longer than ephpm_kv.value_max');
    }

    private static function ttl(mixed $ttl): int|float
    {
        return (is_int($ttl) || is_float($ttl)) && Fault::of('ttl', $ttl) === null
            ? $ttl
            : throw new \DomainException('have a TTL of 0 to 315576000 seconds');
    }

    private static function kind(mixed $kind): ?string
    {
        return ($kind === null || is_string($kind)) && Fault::of('kind', $kind) === null
            ? $kind
            : throw new \DomainException('have a known kind');
    }
}
