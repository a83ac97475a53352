<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** @return iterable<int, Trouble> */
function snapshot_troubles(Facts $facts): iterable
{
    ['snapshot' => $file, 'snapshot_time' => $time, 'snapshot_error' => $error] = $facts->info;
    $age = time() - $time;
    $interval = (int) ($facts->settings['ephpm_kv.snapshot_interval'] ?? 0);
    $path = $facts->settings['ephpm_kv.snapshot'] ?? '';
    $loss = 'A restart can lose ' . ($time ? 'the writes since ' . gmdate('Y-m-d H:i', $time) . ' UTC.' : 'all keys.');
    // A server that has just loaded an old file is not late. Its history says how long it has run, up to 15 minutes.
    $uptime = array_column($facts->hosts, 'history', 'node_id')[$facts->info['node_id']][0]['age'] ?? 0;
    if ($error !== '') {
        yield new Trouble(
            Trouble::HARM,
            'Snapshots fail on this host',
            "$file: $error. $loss",
            "Check the disk's space and the directory's permissions, or give ephpm_kv.snapshot another path.",
        );
    } elseif ($file === '' && str_starts_with($path, '/')) {
        yield new Trouble(
            Trouble::HARM,
            'This host writes no snapshot',
            "The server could not use $path at its start. $loss",
            'Create its directory, or give ephpm_kv.snapshot another path. Then reload PHP.',
        );
    } elseif ($file !== '' && $interval > 0 && min($age, $uptime) > 2 * $interval + 30) {
        $advice = 'Check whether the disk hangs, and read the log.';
        yield new Trouble(Trouble::WARNING, 'The snapshot is overdue on this host', $loss, $advice);
    }
    if ($age < -60) {
        yield new Trouble(
            Trouble::WARNING,
            'The clock of this host was set back',
            'The snapshot is dated ' . counted(-$age, 'second') . ' ahead. TTLs follow the clock over a restart.',
            'Synchronize the clock, for example with NTP.',
        );
    }
}
