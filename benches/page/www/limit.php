<?php

// Counts random clients as the README does: once, or for the nanoseconds that the query names.

declare(strict_types=1);

require __DIR__ . '/stores.php';

const CLIENTS = 50_000;

$store = requested_store();
$calls = 0;
$failures = 0;
$start = hrtime(true);
$end = $start + (int)$_GET['ns'];
do {
    $calls++;
    $failures += (int)(!$store->countClient('hits:' . mt_rand(1, CLIENTS)) || $store->isDegraded());
} while (hrtime(true) < $end);
$time = (hrtime(true) - $start) / 1e3;
echo json_encode(['calls' => $calls, 'failures' => $failures, 'time' => $time]);
