<?php
// Measures a whole page on php-fpm hosts, with ephpm_kv and with phpredis. Usage, as root: php -n benches/page.php MODULE
// Prints Markdown tables and writes them to target/bench/page.md. A scenario takes about 35 seconds.
//   EPHPM_KV_BENCH_SCENARIOS  a list with commas. A scenario is a number of hosts (1, 3 or 5), then optionally
//                             -delay (a round trip of 0.5 ms) and -full (full memory). Or it is peak: 3 hosts
//                             whose pages keep all processors busy. Or it compares the uses of both stores: 1, 3, 5, 10 or 24,
//                             optionally -delay, then -uses. The word uses alone means 3, 5, 10 and 24 hosts on both links.
//                             With -limit in place of -uses, each request only counts its client. The word limit means 3, 5 and 10 hosts
//   EPHPM_KV_BENCH_ROUNDS     rounds of each scenario (5)

declare(strict_types=1);

require __DIR__ . '/support.php';
require __DIR__ . '/page/network.php';
require __DIR__ . '/page/scenario.php';
require __DIR__ . '/page/tables.php';
require __DIR__ . '/page/UsesReport.php';
require __DIR__ . '/page/Limit.php';

const DEFAULT_SCENARIOS = '3-limit,10-limit,1,3,5,1-delay,3-delay,5-delay,3-full,peak';
const USES_SCENARIOS = '3-uses,5-uses,10-uses,24-uses,3-delay-uses,5-delay-uses,10-delay-uses,24-delay-uses';
const LIMIT_SCENARIOS = '3-limit,5-limit,10-limit,3-delay-limit,5-delay-limit,10-delay-limit';

$module = realpath(module_argument($argv, 'bench-page'));
try {
    $names = explode(',', preg_replace(['/(?<!-)\buses\b/', '/(?<!-)\blimit\b/'], [USES_SCENARIOS, LIMIT_SCENARIOS], getenv('EPHPM_KV_BENCH_SCENARIOS') ?: DEFAULT_SCENARIOS));
    $scenarios = array_map(static fn(string $name): Scenario => new Scenario(trim($name)), $names);
    $rounds = requested_rounds(5);
} catch (InvalidArgumentException $error) {
    fwrite(STDERR, $error->getMessage() . "\n");
    exit(2);
}

echo $introduction = introduction($rounds, $scenarios);
[$results, $uses, $sections, $status] = [[], new Bench\UsesReport(), '', 0];
$limits = [];
foreach ($scenarios as $scenario) {
    $result = run_isolated(__DIR__ . '/page/run.php', $module, $scenario, $rounds);
    if ($result === null) {
        fwrite(STDERR, "scenario $scenario->name failed\n");
        $status = 1;
        continue;
    }
    if ($scenario->isPeak) {
        $section = peak_section($result);
    } elseif ($scenario->isLimit) {
        $limits[$scenario->title()] = $result;
        $section = '';
    } elseif ($scenario->comparesUses) {
        $section = $uses->add($scenario, $result);
    } else {
        $results[$scenario->title()] = $result;
        $section = scenario_section($scenario->title(), $result);
    }
    echo $section;
    $sections .= $section;
}
if ($sections !== '' || $limits !== []) {
    echo $summary = Bench\Limit::summary($limits) . ($results === [] ? '' : summary_section($results)) . $uses->summary();
    save_report('page.md', $introduction . $summary . $sections);
}
exit($status);
