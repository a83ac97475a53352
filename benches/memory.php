<?php
// Runs only the memory rows of `make bench`, in about three minutes. Usage: php -n benches/memory.php MODULE
// Needs 3 GiB. Writes target/bench/memory/report.md.

declare(strict_types=1);

require __DIR__ . '/support.php';
require __DIR__ . '/rows.php';
require __DIR__ . '/report.php';
require __DIR__ . '/memory-rows.php';

$module = module_argument($argv, 'bench');
$report = new Report(WRITE_ROUNDS);
measure_memory($report, $module);
$report->write(dirname(__DIR__) . '/target/bench/memory');
