<?php
// Measures a whole page on php-fpm hosts, with ephpm_kv and with phpredis. Usage, as root: php -n benches/page.php MODULE
// Prints Markdown tables and writes them to target/bench/page.md. A scenario takes about 35 seconds.
//   EPHPM_KV_BENCH_SCENARIOS  a list with commas. A scenario is a number of hosts (1, 3 or 5), then optionally
//                             -delay (a round trip of 0.5 ms) and -full (full memory). Or it is peak: 3 hosts
//                             whose pages keep all processors busy. Or it compares the uses of both stores: 1, 3, 5, 10 or 24,
//                             optionally -delay, then -uses. The word uses alone means 3, 5, 10 and 24 hosts on both links
//   EPHPM_KV_BENCH_ROUNDS     rounds of each scenario (5)

declare(strict_types=1);

require __DIR__ . '/support.php';
require __DIR__ . '/page/scenario.php';
require __DIR__ . '/page/tables.php';
require __DIR__ . '/page/UsesReport.php';

const DEFAULT_SCENARIOS = '1,3,5,1-delay,3-delay,5-delay,3-full,peak';
const USES_SCENARIOS = '3-uses,5-uses,10-uses,24-uses,3-delay-uses,5-delay-uses,10-delay-uses,24-delay-uses';

/**
 * Runs a scenario as the first process of new namespaces. If that process or this one ends, even by SIGKILL, the kernel
 * removes the scenario's processes, links and files.
 *
 * @return ?array<string, mixed> the figures that run.php prints, or null if it fails
 */
function run_isolated(string $module, Scenario $scenario, int $rounds): ?array
{
    $isolate = ['setpriv', '--pdeathsig', 'KILL', 'unshare', '--pid', '--kill-child', '--mount-proc', '--net'];
    $command = [...$isolate, ...php([]), __DIR__ . '/page/run.php', $module, $scenario->name, (string)$rounds];
    $process = proc_open($command, [['file', '/dev/null', 'r'], ['pipe', 'w']], $pipes);
    $output = stream_get_contents($pipes[1]);
    return proc_close($process) === 0 ? json_decode($output, true, flags: JSON_THROW_ON_ERROR) : null;
}

$module = realpath(module_argument($argv, 'bench-page'));
try {
    $names = explode(',', preg_replace('/(?<!-)\buses\b/', USES_SCENARIOS, getenv('EPHPM_KV_BENCH_SCENARIOS') ?: DEFAULT_SCENARIOS));
    $scenarios = array_map(static fn(string $name): Scenario => new Scenario(trim($name)), $names);
    $rounds = filter_var(getenv('EPHPM_KV_BENCH_ROUNDS') ?: 5, FILTER_VALIDATE_INT, ['options' => ['min_range' => 1]])
        ?: throw new InvalidArgumentException('EPHPM_KV_BENCH_ROUNDS must be a positive number');
} catch (InvalidArgumentException $error) {
    fwrite(STDERR, $error->getMessage() . "\n");
    exit(2);
}

echo $introduction = introduction($rounds, $scenarios);
[$results, $uses, $sections, $status] = [[], new Bench\UsesReport(), '', 0];
foreach ($scenarios as $scenario) {
    $result = run_isolated($module, $scenario, $rounds);
    if ($result === null) {
        fwrite(STDERR, "scenario $scenario->name failed\n");
        $status = 1;
        continue;
    }
    if ($scenario->isPeak) {
        $section = peak_section($result);
    } elseif ($scenario->comparesUses) {
        $section = $uses->add($scenario, $result);
    } else {
        $results[$scenario->title()] = $result;
        $section = scenario_section($scenario->title(), $result);
    }
    echo $section;
    $sections .= $section;
}
if ($sections !== '') {
    echo $summary = ($results === [] ? '' : summary_section($results)) . $uses->summary();
    $folder = dirname(__DIR__) . '/target/bench';
    is_dir($folder) || mkdir($folder, 0777, true);
    file_put_contents("$folder/page.md", $introduction . $summary . $sections);
    echo "\nWritten: $folder/page.md\n";
}
exit($status);
