<?php

// Hosts that are missing. One that has left in order is missed only if ephpm_kv.join names it.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** @return list<array{node_id: string, address: string, owner_slots: int, ...}> no clients, and none that has left */
function members(Facts $facts, bool $live): array
{
    return array_values(array_filter(
        $facts->info['members'],
        static fn(array $it): bool => $it['live'] === $live && !$it['client'] && !($it['left'] ?? false),
    ));
}

/** @param array{node_id: string, address: string, ...} $member */
function with_address(array $member): string
{
    return $member['node_id'] . ($member['node_id'] === $member['address'] ? '' : " ($member[address])");
}

/** @return iterable<int, Trouble> */
function gone_members(Facts $facts): iterable
{
    $live = array_column(members($facts, live: true), 'address');
    // A live member at the same address has replaced a gone one.
    $gone = array_filter(
        members($facts, live: false),
        static fn(array $it): bool => !in_array($it['address'], $live, true),
    );
    if ($gone) {
        $isTakenOver = $facts->info['reason'] === '' && array_sum(array_column($gone, 'owner_slots')) === 0;
        yield new Trouble(
            $isTakenOver ? Trouble::WARNING : Trouble::HARM,
            named(array_map(with_address(...), $gone)) . (count($gone) > 1 ? ' are' : ' is')
                . ' gone: dead, stopped or cut off',
            'This host sees ' . count($live) . ' of ' . (count($live) + count($gone)) . ' members.'
                . ($isTakenOver ? ' They serve all keys.' : '')
                . ($isTakenOver && count($live) <= 2 ? ' The cluster may not survive another failure.' : ''),
            'Start PHP there and send it a request. If it runs, run "ephpm-kv why" there.',
        );
    }
}

/** @return iterable<int, Trouble> */
function silent_members(Facts $facts): iterable
{
    $isSilent = static fn(array $it): bool => $it['state'] === 'unknown' && $it['reason'] !== '';
    $names = array_column(array_filter($facts->hosts, $isSilent), 'node_id');
    $silent = array_filter(
        members($facts, live: true),
        static fn(array $it): bool => in_array($it['node_id'], $names, true),
    );
    if ($silent) {
        yield new Trouble(
            Trouble::HARM,
            named(array_map(with_address(...), $silent)) . (count($silent) > 1 ? ' do' : ' does') . ' not answer',
            'Answers for the keys there are degraded, and their locks fail, '
                . 'until the host is back or others take over.',
            'Check that PHP runs there, and that its port is open for TCP and UDP.',
        );
    }
}

/** @return iterable<int, Trouble> a host that died before this one started is no member */
function missing_seeds(Facts $facts): iterable
{
    $info = $facts->info;
    $join = $facts->settings['ephpm_kv.join'] ?? '';
    $seeds = array_unique(preg_split('/[\s,]+/', $join, -1, PREG_SPLIT_NO_EMPTY) ?: []);
    $known = array_filter($info['members'], static fn(array $it): bool => !($it['left'] ?? false));
    $names = [...array_column($known, 'address'), ...array_column($known, 'node_id')];
    $withoutPort = static fn(string $address): string => (string) preg_replace('/:\d+$/', '', $address);
    $unseen = array_diff($seeds, $names, array_map($withoutPort, $names));
    // A name in join may be a member's alias, so the numbers decide.
    $members = count(members($facts, live: true)) + count(members($facts, live: false));
    if ($info['clustered'] && $info['state'] === 'ready' && $unseen !== [] && count($seeds) > $members) {
        yield new Trouble(
            Trouble::WARNING,
            'A host of ephpm_kv.join is missing',
            'No member is known as ' . named($unseen) . '.',
            'Start PHP there and send it a request, or take it out of ephpm_kv.join.',
        );
    }
}
