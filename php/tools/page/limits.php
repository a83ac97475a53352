<?php

// The sections about rate limits.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

function clients_section(): string
{
    return section('Most refused clients', listing(array_map(static fn(array $it): array => [
        'Key' => name($it['key']) . in_namespace($it['namespace']),
        'Rule' => match (true) {
            $it['window'] > 0 => e("$it[limit] in $it[window] s, $it[policy]"),
            $it['limit'] > 0 => "$it[limit] at once",
            default => 'ban',
        },
        'Last 2 min' => number($it['recent']),
        'Last 6 min' => number($it['refused']),
        'Left' => number($it['remaining']),
        'Blocked for' => $it['retry_after'] > 0 ? duration($it['retry_after']) : '–',
    ], ephpm_ratelimit_top(10, true)), 'No client was refused in the last minutes.'));
}

function rules_section(): string
{
    $rules = array_map(static fn(array $it): array => [
        'Rule' => name($it['rule']),
        'Setting' => e($it['setting']),
        'Limit now' => e($it['limit']),
        'Mode' => e($it['mode'] . ($it['observed_limit'] === null ? '' : ", observe $it[observed_limit]")),
    ], function_exists('ephpm_ratelimit_rules') ? ephpm_ratelimit_rules() : []);
    if ($rules === []) {
        return '';
    }
    $changes = array_map(static fn(array $it): array => [
        'Changed rule' => name($it['rule']),
        'To' => e($it['to']),
        'Client' => $it['client'] === null ? 'all' : name($it['client']),
        'Ends in' => $it['ttl'] === null ? 'never' : duration($it['ttl']),
    ], ephpm_ratelimit_changes());
    return section('Rules of requests', listing($rules), listing($changes, 'No rule is changed at run time.'));
}
