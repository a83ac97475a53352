<?php

// Full memory is normal. This finds what is not.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

// The kinds that an application cannot compute again: the noun for one entry, and the effect of evictions.
const PRECIOUS = [
    'sessions' => ['session', 'Their visitors were logged out.'],
    'limits' => ['limit', 'Their clients started again at zero, so more requests passed.'],
    'integers' => ['integer', 'The application no longer finds them.'],
    'markers' => ['marker', 'A setnx of their keys succeeds again.'],
];

/** @return iterable<int, Trouble> */
function memory_troubles(Facts $facts): iterable
{
    $info = $facts->info;
    // The numbers are totals. While half of the memory is free, they do not grow.
    $level = $info['memory_used'] > $info['memory_total'] / 2 ? Trouble::HARM : Trouble::PAST;
    $since = 'This is the total since the server started.';
    $lasting = 0;
    foreach ($info['memory'] ?? [] as $kind => $it) {
        if ($it['refusals'] > 0) {
            $what = 'Full memory has refused ' . counted($it['refusals'], 'write') . ' of ' . strtr($kind, '_', ' ');
            yield new Trouble($level, $what, "Nothing was stored for them. $since", memory_advice($kind));
        }
        $loss = PRECIOUS[$kind] ?? null;
        if ($it['evictions'] > 0 && $loss !== null) {
            $what = 'Full memory has evicted ' . counted($it['evictions'], $loss[0]);
            yield new Trouble($level, $what, "$loss[1] $since", memory_advice($kind));
        }
        $lasting += in_array($kind, ['counters', 'locks', 'keep', 'markers'], true) ? $it['bytes'] : 0;
    }
    $share = intdiv(100 * $lasting, max(1, $info['memory_total']));
    if ($share >= 80) {
        yield new Trouble(
            Trouble::WARNING,
            "Counters and locks take $share% of the memory",
            'That includes kept values and markers. '
                . 'At about 90% together, new ones are refused, and markers replace older ones.',
            memory_advice('counters and locks'),
        );
    }
}

function memory_advice(string $kind): string
{
    return 'Raise ephpm_kv.memory' . match ($kind) {
        'sessions', 'new_sessions' => ', or lower session.gc_maxlifetime.',
        'counters', 'integers', 'locks', 'markers', 'counters and locks' => ", or give $kind shorter TTLs.",
        'keep' => ', or give kept values shorter TTLs.',
        'limits' => ', or shorten the windows.',
        default => '.',
    };
}

/**
 * The bytes of deleted and expired keys, for a module without kinds.
 *
 * @param list<array{bytes: int, ...}> $usage of ephpm_kv_usage()
 */
function unfreed_bytes(Facts $facts, array $usage): int
{
    $rest = $facts->info['memory_used'] - array_sum(array_column($usage, 'bytes'));
    // The groups are estimates, so a small rest means nothing.
    return $rest > $facts->info['memory_total'] / 10 ? $rest : 0;
}
