<?php

// What the hosts say about themselves.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

// Level, trouble and advice, by a pattern for a host's state and its reason. The first match counts.
const STATES = [
    '/^(disabled|missing)/' => [Trouble::HARM, 'ephpm_kv does not work', 'Correct that in php.ini, and reload PHP.'],
    '/paused or dead/' => [
        Trouble::HARM,
        'The node is paused or dead',
        'The next request replaces a dead node. Resume a paused one, or reload PHP.',
    ],
    '/another secret/' => [Trouble::HARM, 'Secrets do not match', 'Give all hosts the same secret, and reload them.'],
    '/speaks (another )?protocol|runs release/' => [
        Trouble::HARM,
        'Releases do not match',
        'Upgrade one release at a time.',
    ],
    '/back at a new address/' => [
        Trouble::HARM,
        'No quorum',
        'Make sure that nothing runs at the old address, then run "ephpm-kv forget" with the missing names on one '
            . 'survivor. If the old host runs, stop the new one, and repair the network.',
    ],
    '/less than half/' => [
        Trouble::HARM,
        'No quorum',
        'Start the missing hosts, or repair the network. '
            . 'If they are dead for good, run "ephpm-kv forget" with their names on one survivor.',
    ],
    '/ejected/' => [
        Trouble::WARNING,
        'The other hosts have ejected the node',
        'The other hosts own its keys meanwhile. Give it more processor time, and open its port for TCP.',
    ],
    '/no memory for/' => [
        Trouble::HARM,
        'The cluster\'s keys do not fit',
        'Raise ephpm_kv.memory there, and reload PHP.',
    ],
    '/cluster is full/' => [
        Trouble::HARM,
        'A full cluster refuses the node',
        'Stop this host or another one. Clients count too.',
    ],
    '/^alone/' => [
        Trouble::HARM,
        'The node does not run',
        'Read the log there, correct what it names, and reload PHP.',
    ],
    '/no node of/' => [
        Trouble::HARM,
        'No other host is found',
        'Start the other hosts. Check ephpm_kv.join, and open the port for TCP and UDP.',
    ],
    '/some answers/' => [
        Trouble::HARM,
        'Calls to another host fail',
        'Check that PHP runs on the named host, and that its port is open for TCP and UDP.',
    ],
    '/^leaving/' => [Trouble::WARNING, 'A stop or a reload is under way', 'Wait a few seconds.'],
    '/^joining/' => [
        Trouble::WARNING,
        'The join is not finished',
        'Wait a few seconds. If it lasts, check the hosts that it waits for, and read the log.',
    ],
];
const OTHER_STATE = [
    Trouble::WARNING,
    'Answers may be degraded',
    'Wait a few seconds. If it lasts, read the log there.',
];

/** @return iterable<int, Trouble> hosts that say the same share one entry */
function state_troubles(Facts $facts): iterable
{
    $others = array_filter($facts->hosts, static fn(array $it): bool => $it['node_id'] !== $facts->info['node_id']);
    $byReport = [];
    foreach ([$facts->info, ...$others] as $host) {
        $report = rtrim("$host[state]: $host[reason]", ': ');
        if (!in_array($report, ['ready', 'alone: no cluster is configured'], true) && $host['state'] !== 'unknown') {
            $byReport[$report][] = $host['node_id'] ?: 'this host';
        }
    }
    foreach ($byReport as $report => $names) {
        yield state_trouble($report, $names);
    }
}

/**
 * @param string $report a state, or `state: reason`
 * @param list<string> $names the hosts that report it
 */
function state_trouble(string $report, array $names): Trouble
{
    $matches = static fn(string $pattern): bool => preg_match($pattern, $report) === 1;
    [$level, $what, $advice] = array_values(array_filter(STATES, $matches, ARRAY_FILTER_USE_KEY))[0] ?? OTHER_STATE;
    $reason = explode(': ', $report, 2)[1] ?? $report;
    $detail = (count($names) > 1 ? 'They report' : 'It reports') . ": $reason.";
    return new Trouble($level, "$what on " . named($names), $detail, $advice);
}

/** @return iterable<int, Trouble> */
function mixed_releases(Facts $facts): iterable
{
    $versions = array_filter(array_column($facts->hosts, 'version', 'node_id'));
    if (count(array_unique($versions)) > 1) {
        $hostsOf = static fn(string $version): string => "$version on " . named(array_keys($versions, $version, true));
        yield new Trouble(
            Trouble::WARNING,
            'The hosts run different releases',
            implode('; ', array_map($hostsOf, array_unique($versions))) . '.',
            'Finish the upgrade, one host at a time.',
        );
    }
}
