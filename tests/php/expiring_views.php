<?php

// The load of tests/cluster/drains.rs with counters that expire. It goes with drainers.php.

declare(strict_types=1);

/** Counts until the file `stop` appears, and then writes its tally. Pages begin again, and news never return. */
function count_expiring_views(string $directory, int $slowdown): void
{
    for ($tally = []; !file_exists("$directory/stop"); usleep(3000 * $slowdown)) {
        $page = mt_rand(0, 3) ? 'page' . mt_rand(1, 20) : 'news' . intdiv(hrtime(true), 200_000_000);
        $count = mt_rand(0, 1) ? ephpm_kv_incr_async(...) : ephpm_kv_incr_ttl(...);
        $count("views:$page", 1, mt_rand(5, 300) / 1000);
        $tally[$page] = ($tally[$page] ?? 0) + 1;
    }
    file_put_contents("$directory/tally-" . getmypid(), json_encode($tally));
}
