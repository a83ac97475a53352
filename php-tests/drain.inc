<?php
require __DIR__ . "/show.inc";

/** Drains one round, and returns the sum of its amounts. */
function drain_all(string $prefix): int
{
    static $batches = [];
    $sum = 0;
    do {
        $drained = @ephpm_kv_drain($prefix, $batches[$prefix] ?? 0) ?: exit("the drain has failed");
        $batches[$prefix] = $drained["batch"];
        $sum += array_sum($drained["amounts"]);
    } while ($drained["more"]);
    return $sum;
}

/** An amount of 1 for each of `$count` counters. */
function ones(string $prefix, int $count): array
{
    return array_fill_keys(array_map(fn($n) => "$prefix$n", range(1, $count)), 1);
}
