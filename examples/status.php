<?php
// Shows the state of this host and its cluster. The page denies all requests until you set one of the two constants.
// ?refresh=5 reloads the page every 5 seconds.

declare(strict_types=1);

// What `php -r 'echo password_hash("your password", PASSWORD_DEFAULT), "\n";'` prints, in single quotes. The browser
// asks for the password; any user name will do. It travels with every request: serve this page over HTTPS.
const PASSWORD_HASH = '';

// Addresses or networks that need no password, such as ['127.0.0.1', '10.0.0.0/24', '2001:db8::/32']. The page checks
// REMOTE_ADDR. Behind an HTTP proxy that is the proxy's address, so use a password there.
const ALLOWED_ADDRESSES = [];

/** @param list<string> $allowed addresses and networks; an invalid entry matches no address */
function is_allowed(string $address, array $allowed): bool
{
    // A dual-stack socket reports an IPv4 client as ::ffff:10.0.0.1.
    $ip = @inet_pton(preg_replace('/^::ffff:(?=\d+\.)/i', '', $address));
    foreach ($ip === false ? [] : $allowed as $network) {
        [$base, $bits] = explode('/', $network, 2) + [1 => (string)(8 * strlen($ip))];
        $base = @inet_pton($base);
        $range = ['min_range' => 0, 'max_range' => 8 * strlen($ip)];
        $bits = filter_var($bits, FILTER_VALIDATE_INT, ['options' => $range]);
        if ($base === false || strlen($base) !== strlen($ip) || $bits === false) {
            continue;
        }
        $mask = str_pad(str_repeat("\xff", intdiv($bits, 8)) . chr(0xff00 >> $bits % 8 & 0xff), strlen($ip), "\0");
        $mask = substr($mask, 0, strlen($ip));
        if (($ip & $mask) === ($base & $mask)) {
            return true;
        }
    }
    return false;
}

function refuse(int $status, string $text): never
{
    http_response_code($status);
    header('Content-Type: text/plain; charset=utf-8');
    echo "$text\n";
    exit;
}

function e(string|int|float $text): string
{
    return htmlspecialchars((string)$text, ENT_QUOTES | ENT_SUBSTITUTE, 'UTF-8');
}

function bytes(int $bytes): string
{
    return match (true) {
        $bytes >= 1 << 30 => sprintf('%.2f GiB', $bytes / (1 << 30)),
        $bytes >= 1 << 20 => sprintf('%.1f MiB', $bytes / (1 << 20)),
        default => sprintf('%.1f KiB', $bytes / 1024),
    };
}

function seconds(float $seconds): string
{
    return match (true) {
        $seconds >= 1 => sprintf('%.2f s', $seconds),
        $seconds >= 0.001 => sprintf('%.4g ms', $seconds * 1e3),
        default => sprintf('%.3g µs', $seconds * 1e6),
    };
}

/**
 * @param array<string, float> $samples
 * @return array<string, float> samples of one metric, by the value of its one label
 */
function by_label(array $samples, string $metric, string $label): array
{
    $found = [];
    foreach ($samples as $name => $value) {
        if (preg_match('/^' . preg_quote($metric) . '\{' . $label . '="([^"]*)"\}$/', $name, $match)) {
            $found[$match[1]] = $value;
        }
    }
    return $found;
}

/** @param array<string, float> $buckets cumulative counts by upper bound; returns the quantile's bound */
function quantile(array $buckets, float $part): string
{
    $all = $buckets['+Inf'] ?? 0;
    foreach ($buckets as $bound => $count) {
        if ($all > 0 && $count >= $part * $all) {
            return $bound === '+Inf' ? 'over ' . seconds((float)$last) : 'at most ' . seconds((float)$bound);
        }
        $last = $bound;
    }
    return '–';
}

/** @param array<string, string> $rows label => HTML */
function facts(array $rows): string
{
    $html = '';
    foreach ($rows as $label => $value) {
        $html .= '<tr><th scope="row">' . e($label) . "</th><td>$value</td></tr>";
    }
    return "<table>$html</table>";
}

function number(float $number, bool $alarming = false): string
{
    $text = number_format($number);
    return $alarming && $number > 0 ? "<strong class=\"bad\">$text</strong>" : $text;
}

/** A key or a name as HTML. Bytes that a browser would hide or obey become \xNN. */
function name(string $text): string
{
    $unsafe = preg_match('//u', $text) ? '/[\p{Cc}\p{Cf}]/u' : '/[^ -~]/';
    $escape = static fn(array $match): string => '\x' . implode('\x', str_split(bin2hex($match[0]), 2));
    return '<code>' . e(preg_replace_callback($unsafe, $escape, $text)) . '</code>';
}

function duration(float $seconds): string
{
    return match (true) {
        $seconds > 172_800 => round($seconds / 86_400) . ' days',
        $seconds > 7_200 => round($seconds / 3_600) . ' h',
        $seconds > 120 => round($seconds / 60) . ' min',
        default => ceil($seconds) . ' s',
    };
}

/** @param list<array<string, string>> $rows HTML by heading. In a small window each row becomes a block. */
function listing(array $rows, string $ifEmpty): string
{
    $html = '';
    foreach ($rows as $row) {
        $cell = static fn(string $heading, string $value): string => '<td data-label="' . e($heading) . "\">$value</td>";
        $html .= '<tr>' . implode(array_map($cell, array_keys($row), $row)) . '</tr>';
    }
    $head = implode('</th><th>', array_map(e(...), array_keys($rows[0] ?? [])));
    return $rows ? "<table class=\"listing\"><thead><tr><th>$head</th></tr></thead>$html</table>" : '<p>' . e($ifEmpty) . '</p>';
}

/**
 * A small graph of one field of a host's history. A total becomes a rate.
 *
 * @param list<array<string, int|float>> $history
 */
function graph(string $title, array $history, string $field, float $span, ?int $capacity = null): string
{
    // The last sample is of this moment. A rate over a very short time would be noise.
    if (count($history) > 2 && $history[count($history) - 2]['age'] < 5) {
        array_splice($history, -2, 1);
    }
    $steps = [];
    foreach (array_slice($history, 1) as $at => $to) {
        $from = $history[$at];
        $rate = max(0, $to[$field] - $from[$field]) / max(1, $from['age'] - $to['age']);
        $steps[] = [100 - 100 * $from['age'] / $span, 100 - 100 * $to['age'] / $span, $capacity === null ? $rate : $to[$field]];
    }
    $values = array_column($steps, 2) ?: [$capacity === null ? 0 : $history[0][$field]];
    [$path, $top] = ['', $capacity ?? max($values)];
    foreach ($steps as [$left, $right, $value]) {
        $path .= sprintf('%s%.1F %.1FH%.1F', $path === '' ? 'M' : 'L', $left, 29 - 28 * $value / ($top ?: 1), $right);
    }
    $show = static fn(int|float $it): string => $capacity === null ? number_format($it, $it > 0 && $it < 10 ? 1 : 0) . '/s' : bytes($it);
    [$now, $scale] = [e($show(end($values))), ($capacity === null ? 'peak ' : 'of ') . e($show($top))];
    $class = $field === 'degraded' && $top > 0 ? 'bad' : 'line';
    return "<figure><figcaption>$title <strong>$now</strong></figcaption><svg class=\"$class\" viewBox=\"0 0 100 30\" "
        . "preserveAspectRatio=\"none\" role=\"img\" aria-label=\"$title over time\"><path d=\"$path\"/></svg><small>$scale</small></figure>";
}

/** Whether evictions of this kind lose something that the application cannot compute again. */
function is_precious(string $kind): bool
{
    return in_array($kind, ['sessions', 'limits', 'integers', 'markers'], true);
}

// The command ephpm-kv and examples/status.php are single files, so both have the lines from here to "End of the shared lines".

/** Something that is wrong, in words. */
final class Trouble
{
    /** It harms the application. */
    public const HARM = 'trouble';
    /** The application works, but an operator should look. */
    public const WARNING = 'warning';
    /** It has happened, and nothing shows that it goes on. */
    public const PAST = 'earlier';

    public function __construct(
        public readonly string $level,
        public readonly string $what,
        public readonly string $detail,
        public readonly string $advice,
    ) {
    }
}

/** @return array<string, float> the samples of a Prometheus text, by name and labels as written */
function samples(string $text): array
{
    preg_match_all('/^(ephpm_\w+(?:\{[^}]*\})?) (\S+)$/m', $text, $matches);
    return array_combine($matches[1], array_map('floatval', $matches[2]));
}

function counted(int|float $count, string $noun): string
{
    return number_format($count) . " $noun" . ($count == 1 ? '' : 's');
}

/** @param list<string> $names */
function named(array $names): string
{
    $last = count($names) > 6 ? count(array_splice($names, 5)) . ' more' : array_pop($names);
    return ($names ? implode(', ', $names) . ' and ' : '') . $last;
}

/**
 * @param array<string, mixed> $info of ephpm_kv_info()
 * @param list<array<string, mixed>> $hosts of ephpm_kv_hosts()
 * @param array<string, float> $samples of ephpm_kv_metrics()
 * @param array<string, ?string> $settings the server's entries of php.ini; empty if they are unknown
 * @return list<Trouble> the worst first; within a level, causes come before their effects
 */
function troubles(array $info, array $hosts, array $samples, array $settings): array
{
    $all = [
        ...missing_hosts($info, $hosts, $settings['ephpm_kv.join'] ?? ''),
        ...host_troubles($info, $hosts),
        ...zone_troubles($info, $hosts, $settings),
        ...memory_troubles($info),
        ...snapshot_troubles($info, $hosts, $settings),
        ...call_troubles($hosts, $samples),
    ];
    $rank = array_flip([Trouble::HARM, Trouble::WARNING, Trouble::PAST]);
    usort($all, static fn(Trouble $a, Trouble $b): int => $rank[$a->level] <=> $rank[$b->level]);
    return $all;
}

/** @return iterable<Trouble> */
function missing_hosts(array $info, array $hosts, string $join): iterable
{
    // A host that has left in order is missed only if join names it.
    $known = array_filter($info['members'], static fn(array $it): bool => empty($it['left']));
    $members = array_filter($known, static fn(array $it): bool => !$it['client']);
    $live = array_filter($members, static fn(array $it): bool => $it['live']);
    $label = static fn(array $it): string => $it['node_id'] . ($it['node_id'] === $it['address'] ? '' : " ($it[address])");
    // A live member at the same address has replaced a gone one.
    $gone = array_filter($members, static fn(array $it): bool => !in_array($it['address'], array_column($live, 'address'), true));
    if ($gone) {
        $isTakenOver = $info['reason'] === '' && array_sum(array_column($gone, 'owner_slots')) === 0;
        yield new Trouble(
            $isTakenOver ? Trouble::WARNING : Trouble::HARM,
            named(array_map($label, $gone)) . (count($gone) > 1 ? ' are' : ' is') . ' gone: dead, stopped or cut off',
            'This host sees ' . count($live) . ' of ' . (count($live) + count($gone)) . ' members.'
                . ($isTakenOver ? ' They serve all keys.' : '')
                . ($isTakenOver && count($live) <= 2 ? ' The cluster may not survive another failure.' : ''),
            'Start PHP there and send it a request. If it runs, run "ephpm-kv why" there.',
        );
    }
    $unknown = array_column(array_filter($hosts, static fn(array $it): bool => $it['state'] === 'unknown' && $it['reason'] !== ''), 'node_id');
    $silent = array_filter($live, static fn(array $it): bool => in_array($it['node_id'], $unknown, true));
    if ($silent) {
        yield new Trouble(
            Trouble::HARM,
            named(array_map($label, $silent)) . (count($silent) > 1 ? ' do' : ' does') . ' not answer',
            'Answers for the keys there are degraded, and their locks fail, until the host is back or others take over.',
            'Check that PHP runs there, and that its port is open for TCP and UDP.',
        );
    }
    // A host that died before this one started is no member. A name in join may be a member's alias, so the numbers decide.
    $seeds = preg_split('/[\s,]+/', $join, flags: PREG_SPLIT_NO_EMPTY);
    $bare = static fn(string $address): string => preg_replace('/:\d+$/', '', $address);
    $names = [...array_column($known, 'address'), ...array_column($known, 'node_id')];
    $unseen = array_values(array_diff(array_unique($seeds), $names, array_map($bare, $names)));
    if ($info['clustered'] && $info['state'] === 'ready' && $unseen && count(array_unique($seeds)) > count($members)) {
        yield new Trouble(
            Trouble::WARNING,
            'A host of ephpm_kv.join is missing',
            'No member is known as ' . named($unseen) . '.',
            'Start PHP there and send it a request, or take it out of ephpm_kv.join.',
        );
    }
}

/** @return iterable<Trouble> what the hosts say about themselves; hosts that say the same share one entry */
function host_troubles(array $info, array $hosts): iterable
{
    // By a pattern for the state and its reason. The first match counts.
    $meanings = [
        '/^(disabled|missing)/' => [Trouble::HARM, 'ephpm_kv does not work', 'Correct that in php.ini, and reload PHP.'],
        '/paused or dead/' => [Trouble::HARM, 'The node is paused or dead', 'The next request replaces a dead node. Resume a paused one, or reload PHP.'],
        '/another secret/' => [Trouble::HARM, 'Secrets do not match', 'Give all hosts the same secret, and reload them.'],
        '/speaks (another )?protocol|runs release/' => [Trouble::HARM, 'Releases do not match', 'Upgrade one release at a time.'],
        '/less than half/' => [Trouble::HARM, 'No quorum', 'Start the missing hosts, or repair the network. If they are dead for good, run '
            . '"ephpm-kv forget" with their names on one survivor.'],
        '/ejected/' => [Trouble::WARNING, 'The other hosts have ejected the node',
            'The other hosts own its keys meanwhile. Give it more processor time, and open its port for TCP.'],
        '/no memory for/' => [Trouble::HARM, 'The cluster\'s keys do not fit', 'Raise ephpm_kv.memory there, and reload PHP.'],
        '/cluster is full/' => [Trouble::HARM, 'A full cluster refuses the node', 'Stop this host or another one. Clients count too.'],
        '/^alone/' => [Trouble::HARM, 'The node does not run', 'Read the log there, correct what it names, and reload PHP.'],
        '/no node of/' => [Trouble::HARM, 'No other host is found', 'Start the other hosts. Check ephpm_kv.join, and open the port for TCP and UDP.'],
        '/some answers/' => [Trouble::HARM, 'Calls to another host fail', 'Check that PHP runs on the named host, and that its port is open for TCP and UDP.'],
        '/^leaving/' => [Trouble::WARNING, 'A stop or a reload is under way', 'Wait a few seconds.'],
        '/^joining/' => [Trouble::WARNING, 'The join is not finished', 'Wait a few seconds. If it lasts, check the hosts that it waits for, and read the log.'],
        '//' => [Trouble::WARNING, 'Answers may be degraded', 'Wait a few seconds. If it lasts, read the log there.'],
    ];
    $byReport = [];
    foreach ([$info, ...array_filter($hosts, static fn(array $it): bool => $it['node_id'] !== $info['node_id'])] as $host) {
        $report = rtrim("$host[state]: $host[reason]", ': ');
        if (!in_array($report, ['ready', 'alone: no cluster is configured'], true) && $host['state'] !== 'unknown') {
            $byReport[$report][] = $host['node_id'] ?: 'this host';
        }
    }
    foreach ($byReport as $report => $names) {
        [$level, $what, $advice] = current(array_filter($meanings, static fn(string $it): bool => preg_match($it, $report) === 1, ARRAY_FILTER_USE_KEY));
        $reason = explode(': ', $report, 2)[1] ?? $report;
        yield new Trouble($level, "$what on " . named($names), (count($names) > 1 ? 'They report' : 'It reports') . ": $reason.", $advice);
    }
    $versions = array_filter(array_column($hosts, 'version', 'node_id'));
    if (count(array_unique($versions)) > 1) {
        $hostsOf = static fn(string $version): string => "$version on " . named(array_keys($versions, $version, true));
        yield new Trouble(Trouble::WARNING, 'The hosts run different releases', implode('; ', array_map($hostsOf, array_unique($versions))) . '.',
            'Finish the upgrade, one host at a time.');
    }
}

/** @return iterable<Trouble> nothing unless a member has a zone */
function zone_troubles(array $info, array $hosts, array $settings): iterable
{
    $isMember = static fn(array $it): bool => $it['live'] && !$it['client'];
    $names = array_column(array_filter($info['members'], $isMember), 'node_id');
    $members = array_filter($hosts, static fn(array $it): bool => in_array($it['node_id'], $names, true));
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
    $failsOver = $all === 2 && filter_var($settings['ephpm_kv.two_host_failover'] ?? '', FILTER_VALIDATE_BOOL);
    foreach ($zones as $zone => $lost) {
        // A quorum is more than half of the voters, or half of them with the lowest node id.
        $breaksTie = $lost[0] === $voters[0]['node_id'] && !$failsOver;
        $isHalf = 2 * count($lost) === $all;
        if (2 * count($lost) > $all || ($isHalf && $breaksTie)) {
            yield new Trouble(
                Trouble::WARNING,
                'The loss of ' . ($zone === '' ? 'the members without a zone' : "zone $zone") . ' would stop the cluster',
                'That is ' . count($lost) . " of $all members" . ($isHalf ? ', with the lowest node id' : '') . ': '
                    . named($lost) . '. No quorum would be left.',
                'Spread the members over three or more zones, so that each has less than half of them.',
            );
        }
    }
}

/**
 * Full memory is normal. This finds what is not.
 *
 * @param array<string, mixed> $info of ephpm_kv_info(); it has no kinds before release 0.3.0
 * @return iterable<Trouble>
 */
function memory_troubles(array $info): iterable
{
    $advice = static fn(string $kind): string => 'Raise ephpm_kv.memory' . match ($kind) {
        'sessions', 'new_sessions' => ', or lower session.gc_maxlifetime.',
        'counters', 'integers', 'locks', 'markers', 'counters and locks' => ", or give $kind shorter TTLs.",
        'keep' => ', or give kept values shorter TTLs.',
        'limits' => ', or shorten the windows.',
        default => '.',
    };
    $losses = [
        'sessions' => ['session', 'Their visitors were logged out.'],
        'limits' => ['limit', 'Their clients started again at zero, so more requests passed.'],
        'integers' => ['integer', 'The application no longer finds them.'],
        'markers' => ['marker', 'A setnx of their keys succeeds again.'],
    ];
    // The numbers are totals. While half of the memory is free, they do not grow.
    $level = $info['memory_used'] > $info['memory_total'] / 2 ? Trouble::HARM : Trouble::PAST;
    [$kinds, $since] = [$info['memory'] ?? [], 'This is the total since the server started.'];
    foreach ($kinds as $kind => ['evictions' => $evictions, 'refusals' => $refusals]) {
        if ($refusals > 0) {
            $what = 'Full memory has refused ' . counted($refusals, 'write') . ' of ' . strtr($kind, '_', ' ');
            yield new Trouble($level, $what, "Nothing was stored for them. $since", $advice($kind));
        }
        if ($evictions > 0 && isset($losses[$kind])) {
            yield new Trouble($level, 'Full memory has evicted ' . counted($evictions, $losses[$kind][0]), "{$losses[$kind][1]} $since", $advice($kind));
        }
    }
    $share = (int)(100 * array_sum(array_map(static fn(string $kind): int => $kinds[$kind]['bytes'] ?? 0, ['counters', 'locks', 'keep', 'markers'])) / max(1, $info['memory_total']));
    if ($share >= 80) {
        $detail = 'That includes kept values and markers. At about 90% together, new ones are refused, and markers replace older ones.';
        yield new Trouble(Trouble::WARNING, "Counters and locks take $share% of the memory", $detail, $advice('counters and locks'));
    }
}

/** @return iterable<Trouble> */
function snapshot_troubles(array $info, array $hosts, array $settings): iterable
{
    [$age, $interval] = [time() - $info['snapshot_time'], (int)($settings['ephpm_kv.snapshot_interval'] ?? 0)];
    $loss = 'A restart can lose ' . ($info['snapshot_time'] ? 'the writes since ' . gmdate('Y-m-d H:i', $info['snapshot_time']) . ' UTC.' : 'all keys.');
    // A server that has just loaded an old file is not late. Its history says how long it has run, up to 15 minutes.
    $uptime = array_column($hosts, 'history', 'node_id')[$info['node_id']][0]['age'] ?? 0;
    if ($info['snapshot_error'] !== '') {
        yield new Trouble(Trouble::HARM, 'Snapshots fail on this host', "$info[snapshot]: $info[snapshot_error]. $loss",
            'Check the disk\'s space and the directory\'s permissions, or give ephpm_kv.snapshot another path.');
    } elseif ($info['snapshot'] === '' && str_starts_with($path = $settings['ephpm_kv.snapshot'] ?? '', '/')) {
        yield new Trouble(Trouble::HARM, 'This host writes no snapshot', "The server could not use $path at its start. $loss",
            'Create its directory, or give ephpm_kv.snapshot another path. Then reload PHP.');
    } elseif ($info['snapshot'] !== '' && $interval > 0 && min($age, $uptime) > 2 * $interval + 30) {
        yield new Trouble(Trouble::WARNING, 'The snapshot is overdue on this host', $loss, 'Check whether the disk hangs, and read the log.');
    }
    if ($age < -60) {
        yield new Trouble(Trouble::WARNING, 'The clock of this host was set back', 'The snapshot is dated ' . counted(-$age, 'second')
            . ' ahead. TTLs follow the clock over a restart.', 'Synchronize the clock, for example with NTP.');
    }
}

/** @return iterable<Trouble> */
function call_troubles(array $hosts, array $samples): iterable
{
    [$degraded, $level] = [[], Trouble::PAST];
    foreach ($hosts as $host) {
        $recent = array_values(array_filter($host['history'], static fn(array $it): bool => $it['age'] <= 70));
        $growth = static fn(string $field): int => $recent ? end($recent)[$field] - $recent[0][$field] : 0;
        if ($growth('degraded') > 0) {
            $degraded[$host['node_id']] = $growth('degraded');
            // A busy host has single timeouts. They are no warning below 1% of its calls.
            $level = 100 * $growth('degraded') >= $growth('calls') ? Trouble::WARNING : $level;
        }
    }
    if ($degraded) {
        yield new Trouble($level, counted(array_sum($degraded), 'degraded answer') . ' in the last minute on ' . named(array_keys($degraded)),
            'In a degraded answer, a count can be too low, a value old, or a limit too loose.', 'Run "ephpm-kv why" there for the causes.');
    }
    if (($lag = $samples['ephpm_kv_replication_lag_seconds'] ?? 0) > 1) {
        yield new Trouble(Trouble::WARNING, 'Copies are ' . counted(round($lag), 'second') . ' behind this host',
            'If this host dies now, the writes of that time are lost.', 'Check the network, and the load of the other hosts.');
    }
    $keepRunning = 'Bring the missing host back, and keep this one running.';
    $totals = [
        'shares_pending' => [Trouble::WARNING, 'Undelivered increments for %s', 'counter', 'They wait on this host for an unreachable owner.', $keepRunning],
        'unresolved' => [Trouble::WARNING, 'No confirmation for %s', 'increment', 'Their owner has not answered yet.', $keepRunning],
        'lost_total{reason="unresolved"}' => [Trouble::PAST, '%s lost with a killed host', 'increment', 'Counts are too low by that much.',
            'Stop hosts in order where you can.'],
        'lost_total{reason="memory_full"}' => [Trouble::PAST, '%s lost in full memory', 'increment', 'Counts are too low by that much.',
            'Raise ephpm_kv.memory.'],
        'lost_total{reason="last_copy"}' => [Trouble::PAST, '%s lost with the old hosts', 'key', 'They were gone before this host had their keys.',
            'Give stopping hosts a longer grace period.'],
        'lost_total{reason="unwitnessed_slot"}' => [Trouble::PAST, '%s taken over without a witness', 'slot',
            'Several hosts failed together. Their last locks and writes may be lost, so new locks and counters there are degraded for a while.',
            'Give the hosts that can fail together the same ephpm_kv.zone.'],
        'dropped_total{what="undo"}' => [Trouble::PAST, '%s to undo a write dropped', 'request', 'A setnx, cas or append that returned false may have stayed.',
            'Find out from the log which host was unreachable.'],
        'dropped_total{what="lock_watch"}' => [Trouble::PAST, '%s no longer watched', 'lock', 'If its holder dies, a lock stays until its TTL ends.',
            'Let a process hold at most 4,096 locks.'],
        'values_lost_total' => [Trouble::PAST, '%s lost', 'large value', 'All hosts with a copy were gone.', 'Raise ephpm_kv.replicas.'],
        'snapshot_failures_total' => [Trouble::PAST, '%s to load or write the snapshot', 'failure', 'Keys may have been missing after the start.',
            'The log names the cause.'],
        'refused_total{plane="data"}' => [Trouble::PAST, '%s to the cluster\'s port rejected', 'connection',
            'The peer had another secret or other settings, or it was no node.', 'The log names the peer.'],
    ];
    foreach ($totals as $metric => [$level, $what, $noun, $detail, $advice]) {
        if (($count = $samples["ephpm_kv_$metric"] ?? 0) > 0) {
            yield new Trouble($level, sprintf($what, counted($count, $noun)), $detail, $advice);
        }
    }
}

// End of the shared lines.

function card(Trouble $it): string
{
    return "<section class=\"card $it->level\"><h2><span>" . ucfirst($it->level) . ':</span> ' . e($it->what) . '</h2><p>' . e($it->detail)
        . '</p><p><strong>What to do:</strong> ' . e($it->advice) . "</p></section>\n";
}

/** A page of keys, without their values, and a link to the next page. */
function search(string $query, string $cursor): string
{
    $pattern = strpbrk($query, '*?') === false ? addcslashes($query, '[\\') . '*' : $query;
    [$keys, $until] = [[], microtime(true) + 1];
    try {
        do {
            [$cursor, $page] = ephpm_kv_scan($cursor, $pattern, 50 - count($keys));
            $keys = [...$keys, ...$page];
        } while ($cursor !== '0' && count($keys) < 50 && microtime(true) < $until);
    } catch (ValueError) {
        return '<p class="bad">The search is too long, or the link is not valid.</p>';
    }
    $warning = ephpm_kv_degraded() ? '<p class="fair">Keys may be missing: ' . e(ephpm_kv_degraded_reason()) . '</p>' : '';
    sort($keys, SORT_NATURAL);
    $row = static fn(string $key): array => ['Key' => name($key)] + match ($ttl = ephpm_kv_ttl(substr($key, 0, 1024))) {
        -2 => ['Expires in' => '–', 'Owner' => '–'],
        default => ['Expires in' => $ttl < 0 ? 'never' : duration($ttl), 'Owner' => e(ephpm_kv_owner($key))],
    };
    $next = $cursor === '0' ? '' : '<p><a href="?' . e(http_build_query(['q' => $query, 'cursor' => $cursor])) . '#keys">More keys</a></p>';
    return $warning . listing(array_map($row, $keys), $cursor === '0' ? 'No key matches.' : 'No key matches so far.') . $next;
}

header('Cache-Control: no-store');
header('X-Content-Type-Options: nosniff');
header('Referrer-Policy: no-referrer');
$nonce = base64_encode(random_bytes(12));
header("Content-Security-Policy: default-src 'none'; style-src 'nonce-$nonce'; base-uri 'none'; form-action 'self'; "
    . "frame-ancestors 'none'");

if (!is_allowed($_SERVER['REMOTE_ADDR'] ?? '', ALLOWED_ADDRESSES)) {
    if (PASSWORD_HASH === '') {
        $closed = ALLOWED_ADDRESSES === [];
        refuse(403, $closed ? 'Closed: set PASSWORD_HASH or ALLOWED_ADDRESSES in this file.' : 'Forbidden');
    }
    if (!password_verify($_SERVER['PHP_AUTH_PW'] ?? '', PASSWORD_HASH)) {
        header('WWW-Authenticate: Basic realm="ephpm_kv", charset="UTF-8"');
        refuse(401, 'A password is needed.');
    }
}

$range = ['min_range' => 1, 'max_range' => 3600];
$refresh = filter_var($_GET['refresh'] ?? '', FILTER_VALIDATE_INT, ['options' => $range]);
if ($refresh !== false) {
    header("Refresh: $refresh");
}

$loaded = function_exists('ephpm_kv_info');
$info = $loaded ? ephpm_kv_info() : ['state' => 'missing', 'reason' => 'the extension is not loaded in this PHP', 'node_id' => ''];
$works = $loaded && $info['state'] !== 'disabled';
$samples = $works ? samples(ephpm_kv_metrics()) : [];
$hosts = $works ? ephpm_kv_hosts() : [];
$parameter = static fn(string $name): ?string => is_string($_GET[$name] ?? null) ? $_GET[$name] : null;
$clustered = $info['clustered'] ?? false;
$kinds = $info['memory'] ?? [];
$troubles = $works ? troubles($info, $hosts, $samples, ini_get_all('ephpm_kv', false)) : [...host_troubles($info, [])];
$isWell = ($troubles[0]->level ?? Trouble::PAST) === Trouble::PAST;
$hasMemoryTrouble = $works && [...memory_troubles($info)];
?>
<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="robots" content="noindex">
<title><?= e($isWell ? 'No trouble' : $troubles[0]->what) ?> – ephpm_kv</title>
<style nonce="<?= $nonce ?>">
:root { color-scheme: light dark; --line: #8884; --graph: #0969da; --muted: #656d76; --good: #1a7f37; --fair: #9a6700; --bad: #cf222e }
@media (prefers-color-scheme: dark) { :root { --graph: #58a6ff; --muted: #9198a1; --good: #3fb950; --fair: #d29922; --bad: #f85149 } }
body { font: 15px/1.5 system-ui, sans-serif; max-width: 62rem; margin: 0 auto; padding: 1rem }
h1 { font-size: 1.4rem } h2 { font-size: 1.1rem; margin: 1.6rem 0 .4rem }
table { border-collapse: collapse; width: 100% }
th, td { text-align: left; padding: .25rem .8rem .25rem 0; border-bottom: 1px solid var(--line) }
td { overflow-wrap: anywhere }
th { font-weight: 600 } tbody th, table:not(:has(thead)) th { width: min(17rem, 55%); overflow-wrap: anywhere; font-weight: 400 }
td.number, th.number { text-align: right; font-variant-numeric: tabular-nums }
meter { width: 100%; height: 1.2rem }
.card { --level: var(--muted); border-left: .35rem solid var(--level); background: #8881; margin: .6rem 0; padding: .5rem .8rem }
.card h2, .card p { margin: .15rem 0; overflow-wrap: anywhere } .card h2 { line-height: 1.3 } .card h2 span { color: var(--level) }
.well { --level: var(--good) } .warning { --level: var(--fair) } .trouble { --level: var(--bad) }
.good { color: var(--good) } .fair { color: var(--fair) } .bad { color: var(--bad) }
footer { margin-top: 2rem }
footer, small { color: var(--muted) }
h1, h3, p { overflow-wrap: anywhere }
h3 { font-size: 1rem; margin: 1rem 0 .2rem }
h3 + p { margin: 0 0 .3rem }
small { font-weight: 400 }
code { font-size: .9em; white-space: pre-wrap; unicode-bidi: isolate }
form { display: flex; gap: .5rem; margin: .3rem 0 }
input, button { font: inherit; padding: .4rem .7rem }
input { flex: 1; min-width: 0 }
.graphs { display: grid; grid-template-columns: repeat(auto-fit, minmax(9.5rem, 1fr)); gap: .4rem 1rem }
figure { margin: 0; font-size: .9em }
svg { display: block; width: 100%; height: 2.6rem; background: #8881 }
path { fill: none; stroke: currentColor; stroke-width: 1.5; vector-effect: non-scaling-stroke }
.line { color: var(--graph) }
@media (min-width: 44rem) { .listing th, .listing td + td { white-space: nowrap } }
@media (max-width: 44rem) {
    .listing thead { display: none }
    .listing tr { display: flex; flex-wrap: wrap; padding: .3rem 0; border-bottom: 1px solid var(--line) }
    .listing td { border: 0; padding-block: 0 }
    .listing td:first-child { width: 100% }
    .listing td + td::before { content: attr(data-label) " "; color: var(--muted) }
}
</style>
</head>
<body>
<h1>ephpm_kv <?= e($info['version'] ?? '') ?> on <?= e(($info['node_id'] ?? '') ?: php_uname('n')) ?></h1>
<?php if ($isWell): ?>
<section class="card well"><h2><span>No trouble <?= $troubles ? 'now' : 'found' ?></span></h2>
<p><?= match (true) {
    !$clustered => 'This host works alone: no cluster is configured.',
    count($hosts) === 1 => 'This host is the only one of its cluster.',
    default => 'All ' . count($hosts) . ' hosts answer. Memory and snapshots are checked for this host only.',
} ?></p></section>
<?php endif ?>
<?= implode(array_map(card(...), $troubles)) ?>
<?php if ($works): ?>

<?php $span = max(60, ...array_map(static fn(array $host): float => $host['history'][0]['age'] ?? 0, $hosts)) ?>
<h2>Hosts <small>in the last <?= duration($span) ?></small></h2>
<?php foreach ($hosts as $host): ?>
<h3><?= e($host['node_id']) ?> <small><?= e($host['state'] === 'unknown' ? 'no answer' : "$host[state], version $host[version]") ?></small></h3>
<?php if ($host['history'] !== []): ?>
<div class="graphs">
<?php foreach (['calls' => 'Calls', 'remote' => 'To other hosts', 'degraded' => 'Degraded', 'refused' => 'Refused'] as $field => $title): ?>
<?= $clustered || in_array($field, ['calls', 'refused'], true) ? graph($title, $host['history'], $field, $span) : '' ?>
<?php endforeach ?>
<?= graph('Memory', $host['history'], 'memory_used', $span, $host['memory_total']) ?>
</div>
<?php endif ?>
<?php endforeach ?>
<?php foreach (array_filter($info['members'], static fn(array $it): bool => !$it['live'] && !$it['client'] && empty($it['left'])) as $member): ?>
<h3><?= e($member['node_id']) ?> <small class="bad">gone</small></h3>
<?php endforeach ?>

<h2 id="keys">Keys</h2>
<label for="q">A prefix, or a pattern with * and ?</label>
<form action="#keys"><input type="search" id="q" name="q" maxlength="500" value="<?= e($parameter('q') ?? '') ?>"><button>Search</button></form>
<?= $parameter('q') === null ? '' : search($parameter('q'), $parameter('cursor') ?? '0') ?>

<h2>Most refused clients</h2>
<?php $inNamespace = static fn(array $it): string => $it['namespace'] === '' ? '' : ' <small>in ' . name($it['namespace']) . '</small>' ?>
<?= listing(array_map(static fn(array $it): array => [
    'Key' => name($it['key']) . $inNamespace($it),
    'Rule' => e($it['window'] > 0 ? "$it[limit] in $it[window] s, $it[policy]" : ($it['limit'] > 0 ? "$it[limit] at once" : 'ban')),
    'Last 2 min' => number($it['recent']),
    'Last 6 min' => number($it['refused']),
    'Left' => number($it['remaining']),
    'Blocked for' => $it['retry_after'] > 0 ? duration($it['retry_after']) : '–',
], ephpm_ratelimit_top(10, true)), 'No client was refused in the last minutes.') ?>

<?php if (function_exists('ephpm_ratelimit_rules') && ($rules = ephpm_ratelimit_rules())) : ?>
<h2>Rules of requests</h2>
<?= listing(array_map(static fn(array $it): array => [
    'Rule' => name($it['rule']),
    'Setting' => e($it['setting']),
    'Limit now' => e("$it[limit]"),
    'Mode' => e($it['mode'] . ($it['observed_limit'] === null ? '' : ", observe $it[observed_limit]")),
], $rules), '') ?>
<?= listing(array_map(static fn(array $it): array => [
    'Changed rule' => name($it['rule']),
    'To' => e($it['to']),
    'Client' => $it['client'] === null ? 'all' : name($it['client']),
    'Ends in' => $it['ttl'] === null ? 'never' : duration($it['ttl']),
], ephpm_ratelimit_changes()), 'No rule is changed at run time.') ?>
<?php endif ?>

<?php
    $usage = ephpm_kv_usage();
    // The groups are estimates, so a small rest means nothing.
    $rest = $info['memory_used'] - array_sum(array_column($usage, 'bytes'));
?>
<h2>Memory</h2>
<?php // Before release 0.3.0, full memory evicts sessions and locks. ?>
<p><meter value="<?= $info['memory_used'] ?>" max="<?= max(1, $info['memory_total']) ?>"
  <?= $kinds && !$hasMemoryTrouble ? '' : 'high="' . 0.8 * $info['memory_total'] . '" optimum="0"' ?>></meter>
<?= e(bytes($info['memory_used'])) ?> of <?= e(bytes($info['memory_total'])) ?> in use,
<?= number($info['entries']) ?> entries</p>
<?php if ($kinds): ?>
<p>Full memory is normal: a cache takes all that is free, and gives way to other keys.
<?= $hasMemoryTrouble ? '<span class="bad">The top of this page names the trouble.</span>' : 'Memory causes no trouble.' ?></p>
<?= listing(array_map(static fn(string $kind, array $it): array => [
    'Kind' => e(strtr($kind, '_', ' ')),
    'Memory' => e(bytes($it['bytes'])),
    'Entries' => number($it['entries']),
    'Evicted' => number($it['evictions'], is_precious($kind)),
    'Refused' => number($it['refusals'], true),
], array_keys($kinds), $kinds), '') ?>
<h3>Largest prefixes</h3>
<?php elseif ($rest > $info['memory_total'] / 10): ?>
<p>About <?= e(bytes($rest)) ?> of it is deleted or expired keys that are not freed yet.</p>
<?php endif ?>
<?= listing(array_map(static fn(array $it): array => [
    'Keys' => name("$it[prefix]*") . $inNamespace($it),
    'Kind' => e($it['kind']),
    'Entries' => number($it['entries']),
    'Memory' => e(bytes($it['bytes'])),
], array_slice($usage, 0, 10)), 'The store is empty.') ?>

<?php if ($clustered): ?>
<h2>Members</h2>
<?php $zones = array_diff(array_column($hosts, 'zone', 'node_id'), ['']) ?>
<?= listing(array_map(static fn(array $member): array => [
    'Node' => e($member['node_id']) . ($member['node_id'] === $info['node_id'] ? ' (this host)' : ''),
    'Address' => e($member['address']),
    ...($zones ? ['Zone' => e($zones[$member['node_id']] ?? '–')] : []),
    'State' => $member['live'] ? '<span class="good">live</span>' : (empty($member['left']) ? '<span class="bad">gone</span>' : 'left'),
    'Role' => $member['client'] ? 'client' : 'member',
    'Slots owned' => number($member['owner_slots']) . ' (' . round($member['owner_slots'] / 163.84, 1) . ' %)',
], $info['members']), 'No node has started.') ?>
<?php endif ?>

<h2>Operations</h2>
<table>
<thead><tr><th>Operation</th><th class="number">Here</th><th class="number">At the owner</th>
<th class="number">Degraded</th></tr></thead>
<?php
    preg_match_all('/^ephpm_kv_ops_total\{op="(\w+)"/m', implode("\n", array_keys($samples)), $ops);
    foreach (array_unique($ops[1]) as $op):
        $count = static fn(string $path): float => $samples["ephpm_kv_ops_total{op=\"$op\",path=\"$path\"}"] ?? 0;
?>
<tr><td><?= e($op) ?></td><td class="number"><?= number($count('local')) ?></td>
<td class="number"><?= number($count('remote')) ?></td>
<td class="number"><?= number($count('degraded'), true) ?></td></tr>
<?php endforeach ?>
</table>

<?php
    $buckets = by_label($samples, 'ephpm_kv_remote_seconds_bucket', 'le');
    $calls = $samples['ephpm_kv_remote_seconds_count'] ?? 0;
    $mean = $calls > 0 ? seconds($samples['ephpm_kv_remote_seconds_sum'] / $calls) : '–';
?>
<h2>Calls to other hosts</h2>
<?= facts([
    'Calls' => number($calls),
    'Mean' => e($mean),
    'Half of them' => e(quantile($buckets, 0.5)),
    '95 %' => e(quantile($buckets, 0.95)),
    '99 %' => e(quantile($buckets, 0.99)),
    'Replication lag' => e(seconds($samples['ephpm_kv_replication_lag_seconds'] ?? 0)),
]) ?>

<h2>Faults since the start</h2>
<?php
    $causes = [
        'refused' => 'a host refused the connection', 'silent' => 'a host did not answer in time', 'not_joined' => 'this host had not joined',
        'no_quorum' => 'there was no quorum', 'wrong_secret' => 'a host had another secret', 'other_protocol' => 'releases were too far apart',
        'settings' => 'settings were wrong', 'no_node' => 'this host\'s node was paused or dead', 'moving' => 'the key was changing hosts',
        'allowance' => 'a silent or dead host had an allowance',
        'memory_full' => 'memory was full', 'unresolved' => 'a host was killed', 'window_ended' => 'the key had expired (harmless for limits)',
    ];
    $rows = ['Degraded answers' => number($samples['ephpm_kv_degraded_total'] ?? 0)];
    foreach (['degraded_reasons' => 'Degraded', 'lost' => 'Increments lost'] as $metric => $label) {
        foreach (array_filter(by_label($samples, "ephpm_kv_{$metric}_total", 'reason')) as $reason => $count) {
            $rows["$label because " . ($causes[$reason] ?? "of $reason")] = number($count);
        }
    }
    echo facts($rows + [
        'Counts delivered after a fault' => number($samples['ephpm_kv_shares_merged_total'] ?? 0),
        'Writes refused because memory is full' => number($samples['ephpm_kv_memory_full_total'] ?? 0, true),
        ...$kinds ? [] : ['Values evicted' => number($samples['ephpm_kv_evictions_total'] ?? 0)],
        'Locks taken over from dead processes' => number($samples['ephpm_kv_lock_recoveries_total'] ?? 0),
    ]);
?>

<h2>Node</h2>
<?= facts([
    'Node process' => e($info['node_pid'] ?: 'none'),
    'This PHP process' => e(getmypid() . ', ' . PHP_SAPI . ', PHP ' . PHP_VERSION),
    'Segment' => e("{$info['origin']}, layout {$info['layout']}"),
    'Snapshot' => e($info['snapshot'] ?: 'off') . ($info['snapshot_time'] ? ', of ' . date('Y-m-d H:i:s T', $info['snapshot_time']) : '')
        . ' <strong class="bad">' . e($info['snapshot_error']) . '</strong>',
    'Protocol' => e($info['protocol']),
    'View' => e("number {$info['epoch']}"),
]) ?>
<?php endif ?>
<?php if ($loaded): ?>

<h2>Settings</h2>
<?php
    $settings = [];
    foreach (ini_get_all('ephpm_kv', false) ?: [] as $name => $value) {
        $hidden = str_contains($name, 'secret') && (string)$value !== '';
        $settings[$name] = $hidden ? '(hidden)' : e((string)$value);
    }
    echo facts($settings);
?>
<?php endif ?>

<footer><?= date('Y-m-d H:i:s T') ?>. Counts are since this host's segment was made.</footer>
</body>
</html>
