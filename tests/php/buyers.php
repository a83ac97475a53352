<?php
// The load of tests/cluster/bounded_counters.rs.

declare(strict_types=1);

require __DIR__ . '/children.php';

/** Two children serve so many buyers each. A buyer adds a letter to the ledger: sold, out of stock, or undecided. */
function buy(string $stock, string $ledger, int $buyers, int $pauseMicroseconds): void
{
    $serve = static function () use ($stock, $ledger, $buyers, $pauseMicroseconds): void {
        for ($file = fopen($ledger, 'a'); $buyers-- > 0; usleep($pauseMicroseconds)) {
            $left = ephpm_kv_incr_within($stock, -1, 0, PHP_INT_MAX);
            fwrite($file, $left !== false ? 's' : (ephpm_kv_degraded() ? 'u' : 'o'));
        }
    };
    in_background($serve);
    in_background($serve);
}
