<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/** The state of this host and its cluster. */
final class HostCommands extends Commands
{
    public function status(): Answer
    {
        // The command line's php.ini is the server's only if it was named, or if it has led to the cluster.
        $facts = Facts::ofCluster($this->has('ini') || ini_get('ephpm_kv.bind') !== '');
        [$info, $members, $troubles] = [$facts->info, self::membersOf($facts), troubles($facts)];
        $time = $info['snapshot_time'];
        $written = $time === 0 ? 'not written yet' : 'of ' . gmdate('Y-m-d H:i:s', $time) . ' UTC';
        $snapshot = $info['snapshot'] === '' ? 'off' : rtrim("$info[snapshot], $written; $info[snapshot_error]", '; ');
        $lines = [
            rtrim("$info[node_id] is $info[state]: $info[reason]", ': '),
            "snapshot: $snapshot",
        ];
        $rate = HitRate::until($info);
        if ($rate->share() !== null) {
            $lines[] = "$rate->of hits since the start: {$rate->words()}";
        }
        return new Answer([...$info, 'members' => $members->data, 'troubles' => $troubles], implode("\n\n", [
            implode("\n", array_map(shown(...), $lines)),
            paragraphs($troubles) ?: 'no trouble found',
            $members->text,
        ]));
    }

    public function members(): Answer
    {
        return self::membersOf(Facts::ofCluster());
    }

    public function why(?string $key = null): Answer
    {
        $reasons = array_filter(array_column(ephpm_kv_hosts(), 'reason', 'node_id'));
        if ($key !== null) {
            ephpm_kv_exists($key);
            $reasons = array_filter([$key => ephpm_kv_degraded_reason()]);
        } elseif (!ephpm_kv_info()['clustered']) {
            $reasons = [];
        }
        $facts = Facts::ofHost();
        $totals = array_map(intval(...), array_filter($facts->samples->byLabel('degraded_reasons_total')));
        $gone = array_filter($facts->info['members'], static fn(array $it): bool => !$it['live'] && !$it['client']);
        $gone = array_column($gone, 'node_id');
        $degraded = $reasons !== [];
        return new Answer(
            ['degraded' => $degraded, 'reasons' => (object) $reasons, 'gone' => $gone, 'totals' => (object) $totals],
            (self::lines($reasons) ?: 'answers are not degraded now')
                . ($gone ? "\ngone: " . shown(implode(', ', $gone)) . '. If one of them runs, ask there' : '')
                . ($totals ? "\n\ndegraded answers of this host so far, by reason\n" . self::lines($totals) : ''),
            (int) $degraded,
        );
    }

    public function ping(): Answer
    {
        ephpm_kv_exists('ping');
        $isDown = preg_match('/^(no_node|not_joined|settings|wrong_secret)/', ephpm_kv_degraded_reason());
        return $isDown ? throw new RuntimeException(ephpm_kv_degraded_reason()) : new Answer('PONG', 'PONG');
    }

    /** It asks no other host. A fault elsewhere must not take every host out of the load balancer. */
    public function ready(): Answer
    {
        ['state' => $state, 'reason' => $reason, 'origin' => $origin] = ephpm_kv_info();
        // A node reports `ready` only after it has pulled its copies. A paused one cannot take that back.
        $hasJoined = $state === 'ready' && !str_contains($reason, 'paused or dead');
        $ready = $hasJoined || $reason === 'no cluster is configured';
        $text = $ready ? 'ready' : shown(rtrim("not ready: $state: $reason", ': '));
        return new Answer(compact('ready', 'state', 'reason', 'origin'), $text, (int) !$ready);
    }

    public function memory(): Answer
    {
        [$usage, $facts] = [ephpm_kv_usage(), Facts::ofHost()];
        $groups = array_slice($usage, 0, (int) ($this->options['count'] ?? 20));
        ['memory_used' => $used, 'memory_total' => $total] = $facts->info;
        [$kinds, $troubles] = [$facts->info['memory'] ?? [], [...memory_troubles($facts)]];
        $refused = (int) $facts->samples->of('memory_full_total');
        $evicted = (int) $facts->samples->of('evictions_total');
        $text = bytes($used) . ' of ' . bytes($total) . ' in use';
        if ($kinds === []) {
            $rest = unfreed_bytes($facts, $usage);
            $text .= "; $refused writes refused, $evicted values evicted"
                . ($rest ? "\nabout " . bytes($rest) . ' of it is deleted or expired keys that are not freed yet' : '');
        } else {
            $rows = [];
            foreach ($kinds as $kind => $it) {
                $rows[] = ['kind' => $kind, 'bytes' => bytes($it['bytes'])] + $it;
            }
            $text .= ($troubles ? "\n\n" . paragraphs($troubles) : '; no trouble. A cache normally fills all memory')
                . "\n\n" . table($rows);
        }
        $rows = array_map(static fn(array $it): array => ['bytes' => bytes($it['bytes'])] + $it, $groups);
        $kinds = (object) $kinds;
        return new Answer(
            compact('used', 'total', 'refused', 'evicted', 'kinds', 'troubles', 'groups'),
            "$text\n\n" . table($rows, '(empty)'),
        );
    }

    public function forget(string ...$nodes): Answer
    {
        return new Answer(ephpm_kv_forget($nodes), 'OK');
    }

    private static function membersOf(Facts $facts): Answer
    {
        $hosts = array_column($facts->hosts, null, 'node_id');
        $members = [];
        foreach ($facts->info['members'] as $member) {
            if ($member['live'] || !$member['client']) {
                $members[$member['node_id']] ??= $member;
            }
        }
        [$data, $rows] = [[], []];
        foreach (array_keys($hosts + $members) as $name) {
            [$host, $member] = [$hosts[$name] ?? null, $members[$name] ?? null];
            $state = $host['state'] ?? (($member['left'] ?? false) ? 'left' : 'gone');
            $total = $host['memory_total'] ?? 0;
            $rate = HitRate::over($host['hit_history'] ?? []);
            $report = array_diff_key($host ?? ['state' => $state], ['history' => 0, 'hit_history' => 0]);
            $data[] = [...$report, ...($member ?? []), 'recent_hits' => $rate];
            $rows[] = [
                'node' => $name,
                'address' => $member['address'] ?? '',
                'version' => $host['version'] ?? '',
                'state' => $state,
                'slots' => ($member['client'] ?? false) ? 'client' : $member['owner_slots'] ?? '',
                'entries' => $total ? $host['entries'] ?? 0 : '',
                'memory' => $total ? bytes($host['memory_used'] ?? 0) . ' of ' . bytes($total) : '',
                'cache hits 15 min' => $rate->of === 'cache' ? $rate->percent() : '',
                'read hits 15 min' => $rate->of === 'read' ? $rate->percent() : '',
                'zone' => $host['zone'] ?? '',
            ];
        }
        return new Answer($data, table($rows));
    }

    /** @param array<string|int> $values by name */
    private static function lines(array $values): string
    {
        $line = static fn(string|int $name, string|int $value): string => shown("$name: $value");
        return implode("\n", array_map($line, array_keys($values), $values));
    }
}
