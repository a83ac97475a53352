<?php

// The sections about the hosts.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

function hosts_section(Facts $facts): string
{
    $ages = array_map(static fn(array $host): float => (float) ($host['history'][0]['age'] ?? 0), $facts->hosts);
    $span = max([60.0, ...$ages]);
    $clustered = $facts->info['clustered'];
    $parts = [];
    foreach ($facts->hosts as $host) {
        $state = $host['state'] === 'unknown' ? 'no answer' : "$host[state], version $host[version]";
        $parts[] = '<h3>' . e($host['node_id']) . ' <small>' . e($state) . '</small></h3>';
        if ($host['history'] !== []) {
            $graphs = new Graphs($host['history'], $span);
            $hits = $host['hit_history'] ?? [];
            $parts[] = '<div class="graphs">'
                . $graphs->rate('Calls', 'calls')
                . ($hits ? (new Graphs($hits, $span))->hits() : '')
                . ($clustered ? $graphs->rate('To other hosts', 'remote') : '')
                . ($clustered ? $graphs->rate('Degraded', 'degraded', alarming: true) : '')
                . $graphs->rate('Refused', 'refused')
                . $graphs->memory($host['memory_total'])
                . '</div>';
        }
    }
    foreach (members($facts, live: false) as $member) {
        $parts[] = '<h3>' . e($member['node_id']) . ' <small class="bad">gone</small></h3>';
    }
    $rate = HitRate::until($facts->info);
    if ($rate->share() !== null) {
        $parts[] = "<p>{$rate->title()} of this host since its start: {$rate->words()}</p>";
    }
    return section('Hosts <small>in the last ' . duration($span) . '</small>', ...$parts);
}

function members_section(Facts $facts): string
{
    $zones = array_diff(array_column($facts->hosts, 'zone', 'node_id'), ['']);
    return section('Members', listing(array_map(static fn(array $it): array => [
        'Node' => e($it['node_id']) . ($it['node_id'] === $facts->info['node_id'] ? ' (this host)' : ''),
        'Address' => e($it['address']),
        ...($zones ? ['Zone' => e($zones[$it['node_id']] ?? '–')] : []),
        'State' => match (true) {
            $it['live'] => '<span class="good">live</span>',
            $it['left'] ?? false => 'left',
            default => '<span class="bad">gone</span>',
        },
        'Role' => $it['client'] ? 'client' : 'member',
        'Slots owned' => number($it['owner_slots']) . ' (' . round($it['owner_slots'] / 163.84, 1) . ' %)',
    ], $facts->info['members']), 'No node has started.'));
}

function node_section(Facts $facts): string
{
    $info = $facts->info;
    return section('Node', labelled([
        'Node process' => e($info['node_pid'] ?: 'none'),
        'This PHP process' => e((int) getmypid() . ', ' . PHP_SAPI . ', PHP ' . PHP_VERSION),
        'Segment' => e("$info[origin], layout $info[layout]"),
        'Snapshot' => e($info['snapshot'] ?: 'off')
            . ($info['snapshot_time'] ? ', of ' . date('Y-m-d H:i:s T', $info['snapshot_time']) : '')
            . ' <strong class="bad">' . e($info['snapshot_error']) . '</strong>',
        'Protocol' => e($info['protocol']),
        'View' => e("number $info[epoch]"),
    ]));
}

function settings_section(): string
{
    $rows = [];
    foreach (Facts::settings() as $name => $value) {
        $rows[$name] = str_contains("$name", 'secret') && $value !== '' ? '(hidden)' : e($value);
    }
    return section('Settings', labelled($rows));
}
