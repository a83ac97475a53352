<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Lists and releases locks. */
final class LockCommands extends Commands
{
    public function locks(?string $key = null): Answer
    {
        $byKind = $key === null && function_exists('ephpm_kv_locks');
        $places = self::places($key, $byKind);
        if ($byKind && ephpm_kv_degraded()) {
            note('locks may be missing: a host is unreachable');
        }
        [$locks, $origin] = [[], ltrim(ephpm_kv_info()['origin'], '0')];
        foreach ($places as $name => [$of, $place]) {
            [$token, $ttl] = [ephpm_kv_get_fresh((string) $name), ephpm_kv_ttl((string) $name)];
            $lock = ['key' => $of, 'place' => $place];
            if ($token !== null && $ttl !== -2) {
                $locks[] = [...$lock, 'holder' => self::holder($token, $origin), 'ttl' => $ttl, 'token' => $token];
            } elseif ($byKind && str_contains($of, '***')) {
                $locks[] = [...$lock, 'holder' => 'pass the whole key to see it', 'ttl' => null, 'token' => ''];
            }
        }
        $rows = array_map(static fn(array $it): array => [...$it, 'ttl' => match ($it['ttl']) {
            null => '',
            -1 => 'none',
            default => "$it[ttl]s",
        }], $locks);
        return new Answer(self::hintIfNone($locks), table($rows, 'no lock found'));
    }

    public function unlock(string $key, string $token): Answer
    {
        // The owner of a Laravel lock may end like the token of a place.
        $isReleased = ephpm_kv_unlock($key, $token) || !ephpm_kv_degraded() && ephpm_kv_cas($key, $token, null);
        return $isReleased ? new Answer(true, 'OK') : self::fail('this token does not hold the lock');
    }

    /**
     * Release 0.3.0 lists no locks. There a single named holder is found only by its key, or beside a further place.
     *
     * @return array<array{string, int}> by stored key: the lock, and the number of the place
     */
    private static function places(?string $key, bool $byKind): array
    {
        $places = $key === null ? [] : [$key => [$key, 0]];
        foreach ($byKind ? ephpm_kv_locks() : ephpm_kv_keys($key === null ? '*' : 'place:{*') as $name) {
            $part = matched('/^place:\{(.+)}:(\d{1,3})$/sD', $name);
            if ($part !== [] && $part[1] === ($key ?? $part[1])) {
                $places += [$name => [$part[1], (int) $part[2]]] + ($byKind ? [] : [$part[1] => [$part[1], 0]]);
            } elseif ($byKind || $key === null && self::hasToken($name)) {
                $places[$name] = [$name, 0];
            }
        }
        asort($places);
        return $places;
    }

    private static function hasToken(string $key): bool
    {
        return ephpm_kv_strlen($key) <= 256 && str_starts_with(ephpm_kv_get($key) ?? '', 'holder:');
    }

    private static function holder(string $token, string $origin): string
    {
        $part = matched('/^holder:(\w+):(\d+):/', $token);
        return $part
            ? "process $part[2] on " . ($part[1] === $origin ? 'this host' : 'another host')
            : (string) preg_replace(['/ place:\d+$/D', '/^readers\K:\{.*/s'], '', $token);
    }
}
