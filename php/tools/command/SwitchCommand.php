<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Says whether the next step of a switch of sessions is safe: see docs/SWITCHING.md. */
final class SwitchCommand extends Commands
{
    /** By difference of a {@see Comparison}: what it is, and its usual causes. */
    private const DIFFERENCES = [
        'missing' => 'only in Redis. The wait is not over, a host uses one store, or full memory has evicted them '
            . '(ephpm_kv.memory)',
        'extra' => 'only in ephpm_kv. The wait is not over, another application has this ephpm_kv.namespace, '
            . 'polls renew them (ephpm_kv.session_read_renews), or the database or --sessions is wrong',
        'different' => 'with other data in each store. The wait is not over, a host uses one store, '
            . 'or the secondary has failed',
        'ended' => "ended only in ephpm_kv. Wait a session's lifetime",
    ];

    public function switch(string ...$addresses): Answer
    {
        $keys = new RedisKeys($this->options + ['sessions' => 'PHPREDIS_SESSION:'], self::namespace());
        $open = fn(string $address): RedisConnection => RedisConnection::open($address, $this->options);
        $servers = array_values(array_map($open, $addresses));
        $hosts = ['old' => self::hostsWith('old'), 'ephpm_kv' => self::hostsWith('ephpm_kv')];
        [$from, $to] = $this->has('back') ? ['ephpm_kv', 'old'] : ['old', 'ephpm_kv'];
        $isSwap = $hosts[$from] !== [] || $hosts[$to] === [];
        $name = static fn(string $store): string => $store === 'old' ? 'the old store' : $store;
        $step = $isSwap ? "make {$name($to)} the primary" : "drop {$name($from)}";
        [$lines, $obstacles, $compared] = [[], [...self::hostObstacles($hosts)], null];
        foreach (array_filter($hosts) as $store => $names) {
            $lines[] = "{$name($store)} is the primary on " . named($names);
        }
        $members = ephpm_kv_info()['clustered'] ? array_column(ephpm_kv_hosts(), 'node_id') : [];
        $unknown = array_values(array_diff($members, $hosts['old'], $hosts['ephpm_kv']));
        if ($unknown !== [] && $lines !== []) {
            $lines[] = 'no request has used both stores in the last minute on ' . named($unknown) . ': check by hand';
        }
        // The secondary answers no request. But only our store knows of an operator's logout.
        $harmful = $isSwap ? ['missing', 'extra', 'different'] : ($this->has('back') ? ['ended'] : []);
        if ($harmful !== [] && $obstacles === [] && $servers === []) {
            $obstacles[] = 'the sessions are not compared: name the address of Redis';
        } elseif ($harmful !== [] && $obstacles === []) {
            $comparison = new Comparison($servers, $keys, self::namespace());
            $compared = ['sessions' => $comparison->count] + $comparison->differences;
            $lines[] = 'Redis has ' . counted($comparison->count, 'session') . " with the prefix '$keys->prefix'";
            if ($isSwap && $comparison->count === 0) {
                $obstacles[] = 'no session is compared. Check the database, --sessions and --laravel';
            }
            foreach (self::DIFFERENCES as $what => $words) {
                if (in_array($what, $harmful, true) && $comparison->differences[$what] > 0) {
                    $obstacles[] = counted($comparison->differences[$what], 'session') . " $words";
                }
            }
        }
        if ($harmful === [] && $obstacles === []) {
            $lines[] = 'the sessions are not compared: the old store answers no request';
        }
        $safe = $obstacles === [];
        $lines[] = ($safe ? 'safe' : 'NOT SAFE') . " to $step";
        $lines = [...$lines, ...array_map(static fn(string $it): string => "- $it", $obstacles)];
        $text = implode("\n", array_map(shown(...), $lines));
        return new Answer(compact('safe', 'step', 'obstacles', 'hosts', 'unknown', 'compared'), $text, (int) !$safe);
    }

    /** @return list<string> the hosts whose requests have had this primary in the last minute */
    private static function hostsWith(string $primary): array
    {
        $prefix = "session_pair:$primary:";
        $keys = ephpm_kv_keys("$prefix*");
        if (ephpm_kv_degraded()) {
            self::fail('');
        }
        sort($keys);
        return array_map(static fn(string $key): string => substr($key, strlen($prefix)), $keys);
    }

    /**
     * @param array<string, list<string>> $hosts by primary
     * @return iterable<int, string>
     */
    private static function hostObstacles(array $hosts): iterable
    {
        foreach (ephpm_kv_hosts() as $host) {
            if (preg_match('/^0\.[1-4]\./', $host['version'])) {
                yield "$host[node_id] runs $host[version], which does not report its primary";
            }
        }
        $primaries = count(array_filter($hosts));
        if ($primaries === 0) {
            yield "no request has used both stores in the last minute, in the namespace '" . self::namespace()
                . "'. Use both on all hosts, and open a page on each";
        } elseif ($primaries === 2) {
            yield 'the primaries differ, or did so in the last minute. Finish the swap on all hosts, and wait';
        }
    }
}
