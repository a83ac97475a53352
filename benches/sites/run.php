<?php

// Measures both sites on one link, in the namespaces that sites.php made. Prints Markdown as a JSON string.

declare(strict_types=1);

namespace Bench\Sites;

use Network;
use Side;

require __DIR__ . '/load.php';

[$module, $scenario, $rounds] = begin_isolated();
$program = newer_redis_programs()['Redis 8'] ?? 'redis-server';
// Redis and the database have a host each.
$network = new Network(2 * $scenario->hosts + 2, $scenario);
$database = new Database($network->take(1)[0]);
$ours = Side::ours($network, $scenario, $module, Site::EXTENSIONS);
$redis = Side::redis($network, $scenario, $program, Site::EXTENSIONS);

$text = '';
$roundTrips = [$network->roundTrip()];
[$stolenBefore, $allBefore] = stolen_and_all_ticks();
foreach ([new WordPress(), new Laravel()] as $site) {
    $title = $database->install($site);
    $deployments = [];
    foreach ($site->stores() as $store) {
        $deployments[$store] = new Deployment($site, $store, $store === OURS ? $ours : $redis, $database);
    }
    $responses = (new Comparison($site, $deployments))->measure($rounds);
    $text .= "\n### $title\n" . Report::tables($site, $responses);
    $roundTrips[] = $network->roundTrip();
}
[$stolen, $all] = stolen_and_all_ticks();
echo json_encode(sprintf(
    "\n## %s\n\n%s. Round trip: %.0f us. Steal time: %.1f%%.\n%s",
    $scenario->title(),
    explode(' sha=', (string) shell_exec(escapeshellarg($program) . ' --version'))[0],
    $scenario->checkedRoundTrip(median($roundTrips)),
    100 * ($stolen - $stolenBefore) / max(1, $all - $allBefore),
    $text,
), JSON_THROW_ON_ERROR);
