<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** @return iterable<int, Trouble> nothing unless a member has a zone */
function zone_troubles(Facts $facts): iterable
{
    $names = array_column(members($facts, live: true), 'node_id');
    $members = array_filter($facts->hosts, static fn(array $it): bool => in_array($it['node_id'], $names, true));
    $voters = array_filter($members, static fn(array $it): bool => $it['state'] === 'ready');
    // The zone of a silent member is unknown, and it could change the result.
    if (count($voters) < 2 || in_array('unknown', array_column($members, 'state'), true)) {
        return;
    }
    usort($voters, static fn(array $a, array $b): int => strcmp($a['node_id'], $b['node_id']));
    $zones = [];
    foreach ($voters as $voter) {
        $zones[$voter['zone'] ?? ''][] = $voter['node_id'];
    }
    if (array_keys($zones) === ['']) {
        return;
    }
    if (isset($zones[''])) {
        yield new Trouble(
            Trouble::WARNING,
            'No zone is set on ' . named($zones['']),
            'Other members have one. Zones place no copies until all members have one.',
            'Set ephpm_kv.zone there, and reload PHP. It needs release 0.4.0.',
        );
    }
    $all = count($voters);
    $failover = $facts->settings['ephpm_kv.two_host_failover'] ?? '';
    $failsOver = $all === 2 && filter_var($failover, FILTER_VALIDATE_BOOL);
    foreach ($zones as $zone => $lost) {
        // A quorum is more than half of the voters, or half of them with the lowest node id.
        $breaksTie = $lost[0] === $voters[0]['node_id'] && !$failsOver;
        $isHalf = 2 * count($lost) === $all;
        if (2 * count($lost) > $all || ($isHalf && $breaksTie)) {
            yield new Trouble(
                Trouble::WARNING,
                'The loss of ' . ($zone === '' ? 'the members without a zone' : "zone $zone")
                    . ' would stop the cluster',
                'That is ' . count($lost) . " of $all members" . ($isHalf ? ', with the lowest node id' : '') . ': '
                    . named($lost) . '. No quorum would be left.',
                'Spread the members over three or more zones, so that each has less than half of them.',
            );
        }
    }
}
