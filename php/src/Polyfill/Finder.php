<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Finds keys by the rules of the extension (src/inspect/). */
final class Finder
{
    private const SESSION = 'session:{';

    /** @return list<string> */
    public static function matching(Store $keys, string $pattern): array
    {
        return self::page($keys, '0', $pattern, PHP_INT_MAX)[1];
    }

    /** @return array{string, list<string>} the cursor has a hash of the last key, and the keys come in that order */
    public static function page(Store $keys, string $cursor, string $pattern, int $count): array
    {
        [$found, $regex] = [[], self::regex($pattern)];
        foreach ($keys->all() as $key => $_) {
            [$at, $name] = ['0.' . md5($key), self::masked($key)];
            if (strcmp($at, $cursor) > 0 && !str_starts_with($key, self::SESSION) && preg_match($regex, $name)) {
                $found[$at] = $name;
            }
        }
        ksort($found, SORT_STRING);
        $page = array_slice($found, 0, $count);
        return [count($found) > $count ? array_key_last($page) : '0', array_values($page)];
    }

    /** @return array{int, list<string>} the cursor is the first 60 bits of that hash */
    public static function pageByNumber(Store $keys, int $cursor, string $pattern, int $count): array
    {
        $series = EndlessScan::pageBegins($pattern);
        // The "g" sorts after every rest of the hash.
        [$next, $found] = self::page($keys, $cursor === 0 ? '0' : sprintf('0.%015xg', $cursor), $pattern, $count);
        if ($next === '0') {
            $series->scanEnds($found);
        }
        return [intval(substr($next, 2, 15), 16), $found];
    }

    public static function deletePrefix(Store $keys, string $prefix): int
    {
        $deleted = 0;
        foreach ($keys->all() as $key => $_) {
            $deleted += (int)(str_starts_with($key, $prefix) && !str_starts_with($key, self::SESSION) && $keys->delete($key));
        }
        return $deleted;
    }

    /** The key with stars for each word that looks like a session id. */
    public static function masked(string $key): string
    {
        $mask = static function (array $match) use ($key): string {
            [$word, $at] = $match[0];
            $isMarked = preg_match('/(?<![a-z])((?i)sess|sf_s)|S(?i)ess/', substr($key, 0, $at + strlen($word) - 21));
            return $isMarked ? '***' : preg_replace('/(?<=^|-)(?=[^-]*[a-z])(?=[^-]*[A-Z])[^,-]{40}(-.*)?$/', '***', $word);
        };
        return str_starts_with($key, self::SESSION)
            ? preg_replace('/\{[^}]*/', '{***', $key, 1)
            : preg_replace_callback('/[a-zA-Z0-9,-]{22,}/', $mask, $key, flags: PREG_OFFSET_CAPTURE);
    }

    /** @return list<array{namespace: string, kind: string, prefix: string, entries: int, bytes: int}> */
    public static function usage(Store $keys, Store $limits): array
    {
        $groups = [];
        foreach ([$keys, $limits] as $store) {
            foreach ($store->all() as $key => [$isCounter, $bytes]) {
                $kind = match (true) {
                    $store === $limits => 'limits',
                    str_starts_with($key, self::SESSION) => 'sessions',
                    default => $isCounter ? 'counters' : 'values',
                };
                preg_match('~^(?:[^:]{0,20}:|.{0,20}?[_./|-]|(?!.{22})\D*|)~s', $key, $prefix);
                $name = $kind . $prefix[0];
                $groups[$name] ??= ['namespace' => '', 'kind' => $kind, 'prefix' => $prefix[0], 'entries' => 0, 'bytes' => 0];
                $groups[$name]['entries']++;
                $groups[$name]['bytes'] += $bytes;
            }
        }
        usort($groups, static fn(array $a, array $b): int => $b['bytes'] <=> $a['bytes']);
        return $groups;
    }

    private static function regex(string $pattern): string
    {
        $range = static function (array $match): string {
            $ends = [ord($match[1]), ord($match[2] ?? $match[1])];
            return sprintf('\x%02x-\x%02x', min($ends), max($ends));
        };
        $token = static fn(array $match): string => match (true) {
            $match[0] === '*' => '.*',
            $match[0] === '?', $match[0] === '[^]' => '.',
            $match[0] === '[]' => '(?!)',
            isset($match[2]) => "[$match[1]" . preg_replace_callback('/(?|\\\\(.)|(.)-(.)|(.))/s', $range, $match[2]) . ']',
            default => sprintf('\x%02x', ord($match[0][-1])),
        };
        return '/^' . preg_replace_callback('/\[(\^?)((?:\\\\.|[^]])*+)]|\\\\?./s', $token, $pattern) . '$/sD';
    }
}
