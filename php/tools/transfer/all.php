<?php

// The parts of export and import.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

require __DIR__ . '/Comparison.php';
require __DIR__ . '/Export.php';
require __DIR__ . '/ExportFormat.php';
require __DIR__ . '/Files.php';
require __DIR__ . '/Import.php';
require __DIR__ . '/Packing.php';
require __DIR__ . '/Progress.php';
require __DIR__ . '/Record.php';
require __DIR__ . '/RedisConnection.php';
require __DIR__ . '/RedisKeys.php';
require __DIR__ . '/RedisSource.php';
require __DIR__ . '/Spool.php';
require __DIR__ . '/Tally.php';
