<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Makes calls on several keys in one round trip. A call is as in `ephpm_kv_parallel()`. Before release 0.4.0 the
 * extension lacks that function, and the calls are made in turn.
 *
 * @internal
 * @phpstan-type Call array{0: string, 1?: string, 2?: float, 3?: 'cache'|'keep'|'limit'|null}
 */
final class Calls
{
    private const AT_ONCE_MAX = 4096;

    public static function areParallel(): bool
    {
        return function_exists('ephpm_kv_parallel');
    }

    /**
     * The call that writes a value of a cache.
     *
     * @param 'cache'|'keep'|'limit' $kind
     * @return Call
     */
    public static function set(string $value, int|float|string $seconds, string $kind): array
    {
        // A text needs no kind to be cached. Without one, a marker stays a marker when it gets its result.
        return ['set', $value, Extension::ttl($seconds), $kind === 'cache' && !is_numeric($value) ? null : $kind];
    }

    /**
     * Reads, sets and deletes. If a value cannot be stored, the older one is deleted, unless it is kept.
     *
     * @param array<Call> $calls by key
     * @return array<string|bool|null> by key, in the same order; null for a refusal
     */
    public static function run(array $calls): array
    {
        $results = [];
        foreach (array_chunk($calls, self::AT_ONCE_MAX, true) as $part) {
            // The results outlast a warning. A value that is too long stops all calls, which are then made in turn.
            if (count($part) > 1 && self::areParallel()) {
                Extension::logged(static function () use ($part, &$results): void {
                    $results += ephpm_kv_parallel($part);
                });
            }
            foreach (array_diff_key($part, $results) as $key => $call) {
                $results[$key] = self::one((string) $key, $call);
            }
        }
        $outdated = [];
        foreach ($calls as $key => $call) {
            if ($call[0] === 'set' && $results[$key] !== true && ($call[3] ?? null) !== 'keep') {
                $outdated[$key] = ['del'];
            }
        }
        if ($outdated !== []) {
            self::run($outdated);
        }
        return $results;
    }

    /**
     * This host's copies, also under a lock. They may be old or missing, so an owner must confirm what they say.
     *
     * @return list<?string>
     */
    public static function copies(string ...$keys): array
    {
        $copy = static function (string $key): ?string {
            $value = self::areParallel() ? @ephpm_kv_parallel([$key => ['get_copy']])[$key] : @ephpm_kv_get($key);
            return is_string($value) ? $value : null;
        };
        return array_values(array_map($copy, $keys));
    }

    /** @param Call $call */
    private static function one(string $key, array $call): string|bool|null
    {
        return match ($call[0]) {
            'set' => Extension::set($key, $call[1] ?? '', $call[2] ?? 0, $call[3] ?? null) ? true : null,
            'del' => Extension::logged(static fn(): bool => ephpm_kv_del($key) === 1),
            'get_fresh' => Extension::fresh($key),
            default => @ephpm_kv_get($key),
        };
    }
}
