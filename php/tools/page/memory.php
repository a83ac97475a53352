<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

function memory_section(Facts $facts): string
{
    ['memory_used' => $used, 'memory_total' => $total, 'entries' => $entries] = $facts->info;
    $usage = ephpm_kv_usage();
    $hasTrouble = [...memory_troubles($facts)] !== [];
    $kinds = [];
    foreach ($facts->info['memory'] ?? [] as $kind => $it) {
        $kinds[] = [
            'Kind' => e(strtr($kind, '_', ' ')),
            'Memory' => size($it['bytes']),
            'Entries' => number($it['entries']),
            'Evicted' => number($it['evictions'], array_key_exists($kind, PRECIOUS)),
            'Refused' => number($it['refusals'], true),
        ];
    }
    // In a module without kinds, full memory evicts sessions and locks.
    $alarm = $kinds === [] || $hasTrouble ? ' high="' . 0.8 * $total . '" optimum="0"' : '';
    $parts = [
        "<p><meter value=\"$used\" max=\"" . max(1, $total) . "\"$alarm></meter>",
        size($used) . ' of ' . size($total) . ' in use, ' . number($entries) . ' entries</p>',
    ];
    if ($kinds) {
        $parts[] = '<p>Full memory is normal: a cache takes all that is free, and gives way to other keys.';
        $parts[] = $hasTrouble
            ? '<span class="bad">The top of this page names the trouble.</span></p>'
            : 'Memory causes no trouble.</p>';
        $parts[] = listing($kinds) . '<h3>Largest prefixes</h3>';
    } elseif ($rest = unfreed_bytes($facts, $usage)) {
        $parts[] = '<p>About ' . size($rest) . ' of it is deleted or expired keys that are not freed yet.</p>';
    }
    $parts[] = listing(array_map(static fn(array $it): array => [
        'Keys' => name("$it[prefix]*") . in_namespace($it['namespace']),
        'Kind' => e($it['kind']),
        'Entries' => number($it['entries']),
        'Memory' => size($it['bytes']),
    ], array_slice($usage, 0, 10)), 'The store is empty.');
    return section('Memory', ...$parts);
}
