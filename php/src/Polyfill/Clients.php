<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** The clients that limits have refused in this process. */
final class Clients
{
    /** Most keys that are tracked; the one that was refused longest ago goes first. */
    private const KEYS_MAX = 64;

    /** How the key of a block begins. */
    private const BLOCK = 'request:banned:';

    /** @var array<array{array{int, float, string}, array<int, int>}> by key: the rule, and the refusals of each minute */
    private static array $refused = [];

    /** @param array{int, float, string} $rule limit, window and policy */
    public static function refuse(string $key, array $rule): void
    {
        $minutes = array_slice(self::$refused[$key][1] ?? [], -6, preserve_keys: true);
        $minutes[self::minute()] = ($minutes[self::minute()] ?? 0) + 1;
        self::$refused = array_slice([$key => [$rule, $minutes]] + self::$refused, 0, self::KEYS_MAX, true);
    }

    /** @return list<array<string, mixed>> */
    public static function top(int $count): array
    {
        $rows = [];
        foreach (self::$refused as $key => [$rule, $minutes]) {
            $last = static fn(int $span): int
                => array_sum(array_intersect_key($minutes, array_flip(range(self::minute() - $span + 1, self::minute()))));
            $now = ephpm_ratelimit_peek((string)$key, ...$rule);
            $rows[] = ['key' => Finder::masked((string)$key), 'namespace' => '']
                + array_combine(['limit', 'window', 'policy'], $rule)
                + ['recent' => $last(2), 'refused' => $last(6), 'remaining' => $now['remaining'], 'retry_after' => $now['retry_after']];
        }
        usort($rows, static fn(array $a, array $b): int => [$b['recent'], $b['refused']] <=> [$a['recent'], $a['refused']]);
        return array_slice(array_filter($rows, static fn(array $row): bool => $row['refused'] > 0), 0, $count);
    }

    /** The key of a client's block; null for a network with an invalid prefix length. */
    public static function blockKey(string $client): ?string
    {
        $client = preg_replace('/^request:[^:]*:/', '', $client);
        [$address, $length] = explode('/', $client, 2) + [1 => null];
        $bits = self::bits($address);
        // A client of several parts may begin with a network.
        if ($bits === null || str_contains($client, '|')) {
            return self::BLOCK . $client;
        }
        $length ??= (string)min(64, strlen($bits));
        if (!preg_match('/^\d+$/D', $length) || (int)$length > strlen($bits)) {
            return null;
        }
        $bytes = array_map(bindec(...), str_split(str_pad(substr($bits, 0, (int)$length), strlen($bits), '0'), 8));
        return self::BLOCK . inet_ntop(pack('C*', ...$bytes)) . (strlen($bits) === 32 && $length === '32' ? '' : "/$length");
    }

    /** It refuses no request, because the polyfill limits none. */
    public static function block(Store $limits, string $key, int|float $seconds): bool
    {
        $limits->set($key, Kind::TOKEN, $seconds, 'lock');
        Host::here()->metrics->count('ephpm_kv_outcomes_total{of="ban",outcome="by_hand"}');
        return true;
    }

    /** @return list<array{client: string, namespace: string, rule: string, retry_after: float}> */
    public static function bans(Store $limits): array
    {
        $bans = [];
        foreach ($limits->all() as $key => $_) {
            if (str_starts_with($key, self::BLOCK)) {
                $client = Finder::masked(substr($key, strlen(self::BLOCK)));
                $bans[] = ['client' => $client, 'namespace' => '', 'rule' => '', 'retry_after' => $limits->left($key) / 1e3];
            }
        }
        return $bans;
    }

    public static function unblock(Store $limits, string $client): int
    {
        [$address, $word, $reset] = [self::bits(trim($client, '[] ')), preg_quote($client, '~'), 0];
        foreach ($limits->all() as $key => $_) {
            $part = preg_replace('/^request:[^:]*:/', '', $key);
            $isClients = $address !== null ? self::hasAddress($part, $address) : in_array($client, [$key, Finder::masked($key)], true)
                || preg_match('~(^(?!' . $word . ':)|[][:| /{}=,])' . $word . '($|[][:| /{}=,])~D', $part);
            $reset += (int)(($isClients || $key === self::blockKey($client)) && $limits->delete($key));
        }
        return $reset;
    }

    private static function hasAddress(string $key, string $address): bool
    {
        preg_match_all('~(?<![a-z\d.])(?=(\d+(?:\.\d+){3}|[\da-f:]+)(?:/(\d+))?(?![a-z\d.]))~i', $key, $matches, PREG_SET_ORDER);
        foreach ($matches as $match) {
            $length = (int)($match[2] ?? 128);
            if (in_array(self::bits($match[1]), [$address, str_pad(substr($address, 0, $length), strlen($address), '0')], true)) {
                return true;
            }
        }
        return false;
    }

    /** An address in binary digits; null if the text is none. */
    private static function bits(string $text): ?string
    {
        $bytes = str_contains($text, "\0") ? false : inet_pton(preg_replace('/^::ffff:(?=\d+\.)/i', '', $text));
        return $bytes === false ? null : vsprintf(str_repeat('%08b', strlen($bytes)), unpack('C*', $bytes));
    }

    private static function minute(): int
    {
        return intdiv(hrtime()[0], 60);
    }
}
