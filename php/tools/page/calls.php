<?php

// The sections from this host's metrics.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

// The labels of degraded answers and of lost increments, in words.
const CAUSES = [
    'refused' => 'a host refused the connection',
    'silent' => 'a host did not answer in time',
    'not_joined' => 'this host had not joined',
    'no_quorum' => 'there was no quorum',
    'wrong_secret' => 'a host had another secret',
    'other_protocol' => 'releases were too far apart',
    'settings' => 'settings were wrong',
    'no_node' => 'this host\'s node was paused or dead',
    'moving' => 'the key was changing hosts',
    'allowance' => 'a silent or dead host had an allowance',
    'memory_full' => 'memory was full',
    'unresolved' => 'a host was killed',
    'absent' => 'this host was cut off for too long',
    'deleted' => 'the key was deleted or set meanwhile',
    'not_countable' => 'the key was no integer, or would overflow',
    'window_ended' => 'the key had expired (harmless for limits)',
];

function operations_section(Samples $samples): string
{
    $html = '<thead><tr><th>Operation</th><th class="number">Here</th><th class="number">At the owner</th>'
        . "<th class=\"number\">Degraded</th></tr></thead>\n";
    foreach (array_keys($samples->byLabel('ops_total')) as $op) {
        $html .= '<tr><td>' . e($op) . '</td>';
        foreach (['local', 'remote', 'degraded'] as $path) {
            $count = $samples->of("ops_total{op=\"$op\",path=\"$path\"}");
            $html .= '<td class="number">' . number($count, $path === 'degraded') . "</td>\n";
        }
        $html .= '</tr>';
    }
    return section('Operations', "<table>$html</table>");
}

function remote_section(Samples $samples): string
{
    $buckets = $samples->byLabel('remote_seconds_bucket');
    $calls = $samples->of('remote_seconds_count');
    return section('Calls to other hosts', labelled([
        'Calls' => number($calls),
        'Mean' => $calls > 0 ? latency($samples->of('remote_seconds_sum') / $calls) : '–',
        'Half of them' => quantile($buckets, 0.5),
        '95 %' => quantile($buckets, 0.95),
        '99 %' => quantile($buckets, 0.99),
        'Replication lag' => latency($samples->of('replication_lag_seconds')),
    ]));
}

/** @param array<float> $buckets cumulative counts by upper bound; returns the quantile's bound */
function quantile(array $buckets, float $part): string
{
    [$all, $below] = [$buckets['+Inf'] ?? 0, 0.0];
    foreach ($buckets as $bound => $count) {
        if ($all > 0 && $count >= $part * $all) {
            return $bound === '+Inf' ? 'over ' . latency($below) : 'at most ' . latency(floatval($bound));
        }
        $below = floatval($bound);
    }
    return '–';
}

function faults_section(Facts $facts): string
{
    $samples = $facts->samples;
    $rows = ['Degraded answers' => number($samples->of('degraded_total'))];
    foreach (['degraded_reasons_total' => 'Degraded', 'lost_total' => 'Increments lost'] as $metric => $label) {
        foreach (array_filter($samples->byLabel($metric)) as $reason => $count) {
            $rows["$label because " . (CAUSES["$reason"] ?? "of $reason")] = number($count);
        }
    }
    return section('Faults since the start', labelled($rows + [
        'Counts delivered after a fault' => number($samples->of('shares_merged_total')),
        'Writes refused because memory is full' => number($samples->of('memory_full_total'), true),
        ...(isset($facts->info['memory']) ? [] : ['Values evicted' => number($samples->of('evictions_total'))]),
        'Locks taken over from dead processes' => number($samples->of('lock_recoveries_total')),
    ]));
}
