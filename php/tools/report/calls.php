<?php

// Calls that were degraded, and writes that are late or lost.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

// By a metric that should be 0: level, trouble, the noun that it counts, detail and advice.
const FAULTS = [
    'shares_pending' => [
        Trouble::WARNING,
        'Undelivered increments for %s',
        'counter',
        'They wait on this host for an unreachable owner.',
        'Bring the missing host back, and keep this one running.',
    ],
    'unresolved' => [
        Trouble::WARNING,
        'No confirmation for %s',
        'increment',
        'Their owner has not answered yet.',
        'Bring the missing host back, and keep this one running.',
    ],
    'lost_total{reason="unresolved"}' => [
        Trouble::PAST,
        '%s lost with a killed host',
        'increment',
        'Counts are too low by that much.',
        'Stop hosts in order where you can.',
    ],
    'lost_total{reason="memory_full"}' => [
        Trouble::PAST,
        '%s lost in full memory',
        'increment',
        'Counts are too low by that much.',
        'Raise ephpm_kv.memory.',
    ],
    'lost_total{reason="absent"}' => [
        Trouble::PAST,
        '%s lost while this host was cut off',
        'increment',
        'Counts are too low by up to that much.',
        'Repair a broken link within hours.',
    ],
    'lost_total{reason="last_copy"}' => [
        Trouble::PAST,
        '%s lost with the old hosts',
        'key',
        'They were gone before this host had their keys.',
        'Give stopping hosts a longer grace period.',
    ],
    'lost_total{reason="unwitnessed_slot"}' => [
        Trouble::PAST,
        '%s taken over without a witness',
        'slot',
        'Several hosts failed together. '
            . 'Their last locks and writes may be lost, so new locks and counters there are degraded for a while.',
        'Give the hosts that can fail together the same ephpm_kv.zone.',
    ],
    'dropped_total{what="undo"}' => [
        Trouble::PAST,
        '%s to undo a write dropped',
        'request',
        'A setnx, cas or append that returned false may have stayed.',
        'Find out from the log which host was unreachable.',
    ],
    'dropped_total{what="lock_watch"}' => [
        Trouble::PAST,
        '%s no longer watched',
        'lock',
        'If its holder dies, a lock stays until its TTL ends.',
        'Let a process hold at most 4,096 locks.',
    ],
    'values_lost_total' => [
        Trouble::PAST,
        '%s lost',
        'large value',
        'All hosts with a copy were gone.',
        'Raise ephpm_kv.replicas.',
    ],
    'snapshot_failures_total' => [
        Trouble::PAST,
        '%s to load or write the snapshot',
        'failure',
        'Keys may have been missing after the start.',
        'The log names the cause.',
    ],
    'refused_total{plane="data"}' => [
        Trouble::PAST,
        '%s to the cluster\'s port rejected',
        'connection',
        'The peer had another secret, other settings or a release too far apart, or it was no node.',
        'The log names the peer.',
    ],
];

/** @return iterable<int, Trouble> */
function degraded_answers(Facts $facts): iterable
{
    [$degraded, $level] = [[], Trouble::PAST];
    foreach ($facts->hosts as $host) {
        $count = last_minute($host['history'], 'degraded');
        if ($count > 0) {
            $degraded[$host['node_id']] = $count;
            // A busy host has single timeouts. They are no warning below 1% of its calls.
            $level = 100 * $count >= last_minute($host['history'], 'calls') ? Trouble::WARNING : $level;
        }
    }
    if ($degraded) {
        yield new Trouble(
            $level,
            counted(array_sum($degraded), 'degraded answer') . ' in the last minute on ' . named(array_keys($degraded)),
            'In a degraded answer, a count can be too low, a value old, or a limit too loose.',
            'Run "ephpm-kv why" there for the causes.',
        );
    }
}

/**
 * The growth of a total in the last minute.
 *
 * @param list<array<string, int|float>> $history
 */
function last_minute(array $history, string $field): int
{
    $recent = array_values(array_filter($history, static fn(array $it): bool => $it['age'] <= 70));
    return (int) (($recent[count($recent) - 1][$field] ?? 0) - ($recent[0][$field] ?? 0));
}

/** @return iterable<int, Trouble> */
function delivery_troubles(Samples $samples): iterable
{
    $lag = $samples->of('replication_lag_seconds');
    if ($lag > 1) {
        yield new Trouble(
            Trouble::WARNING,
            'Copies are ' . counted(round($lag), 'second') . ' behind this host',
            'If this host dies now, the writes of that time are lost.',
            'Check the network, and the load of the other hosts.',
        );
    }
    foreach (FAULTS as $metric => [$level, $what, $noun, $detail, $advice]) {
        $count = $samples->of($metric);
        if ($count > 0) {
            yield new Trouble($level, sprintf($what, counted($count, $noun)), $detail, $advice);
        }
    }
}
