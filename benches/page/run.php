<?php
// Runs one scenario in the namespaces that page.php made, and prints its figures as JSON. Arguments: MODULE SCENARIO ROUNDS

declare(strict_types=1);

require __DIR__ . '/../support.php';
require __DIR__ . '/scenario.php';
require __DIR__ . '/network.php';
require __DIR__ . '/fpm.php';
require __DIR__ . '/side.php';
require __DIR__ . '/measure.php';
require __DIR__ . '/limits.php';
require __DIR__ . '/Trace.php';
require __DIR__ . '/Uses.php';
require __DIR__ . '/Limit.php';

[$module, $scenario, $rounds] = begin_isolated();

$programs = newer_redis_programs() ?: ['Redis' => 'redis-server'];
$programs = $scenario->isHeadline ? array_slice($programs, 0, 1) : $programs;
$network = new Network($scenario->hosts + count($programs) * ($scenario->hosts + 1), $scenario);
$sides = [OURS => Side::ours($network, $scenario, $module)];
foreach ($programs as $name => $program) {
    $sides[$name] = Side::redis($network, $scenario, $program);
}
if ($scenario->hosts > 1) {
    // For 3 s after a cluster has formed, each session also asks the other members, as after a fault.
    usleep(3_500_000);
}
if ($scenario->comparesUses) {
    $uses = new Bench\Uses($scenario, $network, ...array_values($sides));
    echo json_encode(['server' => array_key_first($programs)] + $uses->measure($rounds), JSON_THROW_ON_ERROR);
    exit;
}
if ($scenario->isLimit) {
    echo json_encode((new Bench\Limit($scenario, $network))->measure($sides, $rounds), JSON_THROW_ON_ERROR);
    exit;
}
if ($scenario->isFull) {
    array_walk($sides, static fn(Side $side) => $side->fillMemory());
    // Redis' LRU clock ticks once a second, and the page's keys must be younger than the filling.
    sleep(2);
}
array_walk($sides, static fn(Side $side) => $side->warmUp());

if ($scenario->isPeak) {
    $results = [];
    for ($round = 0; $round < $rounds; $round++) {
        foreach ($sides as $name => $side) {
            $results[$name]['rounds'][] = $side->peak();
            $results[$name]['failures'] = array_sum($side->failures);
        }
    }
    echo json_encode($results, JSON_THROW_ON_ERROR);
    exit;
}

$extras = array_keys(EXTRA_PARTS);
$measurement = new Measurement($sides, $sides[OURS]->hasAllowance() ? $extras : array_values(array_diff($extras, ['allowance'])));
[$stolenBefore, $allBefore] = stolen_and_all_ticks();
for ($roundTrips = []; count($roundTrips) < $rounds;) {
    $network->calibrate();
    $roundTrips[] = $network->roundTrip();
    $measurement->round();
}
[$stolen, $all] = stolen_and_all_ticks();
echo json_encode([
    'samples' => $measurement->samples,
    'round_trip' => $scenario->checkedRoundTrip(median($roundTrips)),
    'steal_percent' => 100 * ($stolen - $stolenBefore) / max(1, $all - $allBefore),
    'requests' => array_map(static fn(Side $side): int => $side->requests, $sides),
    'failures' => array_map(static fn(Side $side): array => $side->failures, $sides),
    'request_limits' => measure_request_limits($sides[OURS], $rounds),
], JSON_THROW_ON_ERROR);
