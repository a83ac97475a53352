<?php

// Measures WordPress and Laravel on three php-fpm hosts, with ephpm_kv and with Redis. See sites/README.md.
// Usage, as root: php -n benches/sites.php MODULE

declare(strict_types=1);

namespace Bench\Sites;

use InvalidArgumentException;
use Scenario;

require __DIR__ . '/sites/load.php';

$module = (string) realpath(module_argument($argv, 'bench-sites'));
try {
    $rounds = requested_rounds(12);
    // A wrong folder must end the run before a host starts.
    new Laravel();
    $wordPress = new WordPress();
} catch (InvalidArgumentException $error) {
    fwrite(STDERR, $error->getMessage() . "\n");
    exit(2);
}
if ((int) shell_exec('id -u') !== 0) {
    fwrite(STDERR, "the sites need root for their network namespaces\n");
    exit(2);
}

$text = "# WordPress and Laravel\n\n";
$text .= sprintf("Cores: %d. PHP %s. Rounds: %d.\n", (int) shell_exec('nproc'), PHP_VERSION, $rounds);
$text .= "benches/sites/README.md has the method.\n";
if ($wordPress->redisDropIn === null) {
    $text .= "\n**WordPress with Redis is left out**: EPHPM_KV_REDIS_CACHE must name the folder of its plugin.\n";
}
echo $text;
foreach ([new Scenario('3-uses'), new Scenario('3-delay-uses')] as $scenario) {
    $section = run_isolated(__DIR__ . '/sites/run.php', $module, $scenario, $rounds);
    if (!is_string($section)) {
        fwrite(STDERR, "the run on {$scenario->title()} failed\n");
        exit(1);
    }
    echo $section;
    $text .= $section;
}
save_report('sites.md', $text);
