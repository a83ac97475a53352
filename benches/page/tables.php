<?php
// Formats the figures of run.php as Markdown.

declare(strict_types=1);

const METRICS = [
    'time' => 'time, us',
    'cpu' => 'processor time, us',
    'load_rate' => 'requests a second under load',
    'load_cpu' => 'processor time under load, us',
];
const ROW_TITLES = PAGE_PARTS + [WHOLE_PAGE => '**the whole page**'] + EXTRA_PARTS;

/** @param list<Scenario> $scenarios */
function introduction(int $rounds, array $scenarios): string
{
    $machine = sprintf('Cores: %d. PHP %s. Rounds: %d.', shell_exec('nproc'), PHP_VERSION, $rounds);
    if (array_filter($scenarios, static fn(Scenario $it): bool => !$it->isHeadline) === []) {
        return "# A whole page\n\n$machine\n";
    }
    $workers = WORKERS;
    return <<<TEXT
        # A whole page

        $machine Each side has $workers php-fpm workers, and the sides take turns request by request.
        Our hosts encrypt their traffic; Redis does not, and has a host of its own. Its `pconnect()` counts only under load.

        - Time is the median of the requests, measured in the page.
        - Processor time and wake-ups (voluntary context switches) are those of the worker and of all nodes or the server.
          Messages are TCP segments with data. For these three each part runs alone, less idle hosts and an empty page, so the parts
          do not add up to the page. A faster side gets more turns here.
          The figures are medians of the rounds' means; ± is half the interquartile range.
        - Under load all workers of one side are busy, and processor time includes php-fpm's own work for the request.
        - On a delayed link the kernel receives packets in the relay's processor time, which counts for no side.
        - Steal time is the processor time that a hypervisor has withheld. Over about 3%, the times mostly show that.

        TEXT;
}

/** @param array<string, mixed> $result */
function scenario_section(string $title, array $result): string
{
    $samples = $result['samples'];
    $pages = count($samples['time'][WHOLE_PAGE][OURS]);
    $text = sprintf("\n## %s\n\nMeasured round trip: %.0f us. Timed pages of each side: %d.\n", $title, $result['round_trip'], $pages);
    $text .= sprintf("Steal time: %.1f%%.\n", $result['steal_percent']);
    foreach ($result['failures'] as $side => $failures) {
        foreach ($failures as $part => $count) {
            $text .= "\n**Failed, missed or degraded** in $count of {$result['requests'][$side]} requests: $side, " . ROW_TITLES[$part] . ".\n";
        }
    }
    $load = [METRICS['load_rate'] => $samples['load_rate'][WHOLE_PAGE], METRICS['load_cpu'] => $samples['load_cpu'][WHOLE_PAGE]];
    return $text
        . ratio_table(METRICS['time'], by_title($samples['time']), withSpread: false)
        . ratio_table(METRICS['cpu'], by_title($samples['cpu']))
        . count_table(by_title($samples['messages']), by_title($samples['wakeups']))
        . ratio_table('the whole page', $load)
        . request_limits_table($result['request_limits']);
}

/** @param array<string, array{rounds: list<array{rate: float, times: list<float>}>, failures: int}> $sides */
function peak_section(array $sides): string
{
    $rows = [];
    foreach ($sides as $side => ['rounds' => $rounds, 'failures' => $failures]) {
        $times = array_merge(...array_column($rounds, 'times'));
        $rows['**time in the store, median, us**'][$side] = $times;
        $rows['time in the store, mean, us'][$side] = [array_sum($times) / count($times)];
        $rows['time in the store, p99, us'][$side] = [quantile($times, 0.99)];
        $rows['pages'][$side] = [count($times)];
        $rows['pages a second'][$side] = array_column($rounds, 'rate');
        $rows['degraded or failed answers'][$side] = [$failures];
    }
    $workers = PEAK_WORKERS;
    $seconds = PEAK_ROUND_SECONDS;
    return <<<TEXT

        ## A traffic peak

        Here $workers workers on 3 hosts keep all processors busy, with the default timeouts. The sides take turns of $seconds s.
        A page hits a limit, changes its session, computes for about 20 ms, increments a counter, and takes a lock.

        TEXT . ratio_table('the peak', $rows, withSpread: false);
}

/** @param array<string, float> $times by title */
function request_limits_table(array $times): string
{
    $row = static fn(string $title, float $time): array => [$title, number_format($time), number_format(round($time) - round($times['off']))];
    return markdown_table(['limits without code', 'an empty page, us', 'added, us'], array_map($row, array_keys($times), $times));
}

/** @param array<string, array<string, mixed>> $results by the scenario's title */
function summary_section(array $results): string
{
    $text = "\n## The whole page in each scenario\n";
    foreach (METRICS as $metric => $heading) {
        $rows = array_map(static fn(array $result): array => $result['samples'][$metric][WHOLE_PAGE], $results);
        $text .= ratio_table($heading, $rows, withSpread: $metric !== 'time');
    }
    return $text;
}

/**
 * @param array<string, array<string, list<float>>> $byPart
 * @return array<string, array<string, list<float>>> in the tables' order
 */
function by_title(array $byPart): array
{
    $titles = array_intersect_key(ROW_TITLES, $byPart);
    return array_combine($titles, array_replace($titles, $byPart));
}

/** @param array<string, array<string, list<float>>> $rows samples by title and side */
function ratio_table(string $heading, array $rows, bool $withSpread = true): string
{
    $sides = array_keys(reset($rows));
    $peers = array_diff($sides, [OURS]);
    $lines = [];
    foreach ($rows as $title => $bySide) {
        // Rounds first, so that a ratio is the quotient of the printed figures.
        $medians = array_map(static fn(array $samples): float => round(net_median($samples)), $bySide);
        $cell = static fn(string $side): string => number_format($medians[$side]) . ($withSpread ? spread($bySide[$side]) : '');
        $ratio = static fn(string $peer): string => ratio($medians[OURS], $medians[$peer]);
        $lines[] = [$title, ...array_map($cell, $sides), ...array_map($ratio, $peers)];
    }
    return markdown_table([$heading, ...$sides, ...array_map(static fn(string $peer): string => OURS . " / $peer", $peers)], $lines);
}

/**
 * @param array<string, array<string, list<float>>> $messages samples by title and side
 * @param array<string, array<string, list<float>>> $wakeups
 */
function count_table(array $messages, array $wakeups): string
{
    $headings = static fn(string $what): array => array_map(static fn(string $side): string => "$what: $side", array_keys(reset($messages)));
    $cell = static fn(array $samples): string => number_format(net_median($samples), 1);
    $lines = [];
    foreach ($messages as $title => $bySide) {
        $lines[] = [$title, ...array_map($cell, [...array_values($bySide), ...array_values($wakeups[$title])])];
    }
    return markdown_table(['', ...$headings('messages'), ...$headings('wake-ups')], $lines);
}

/**
 * The median, or 0 if the noise of the baseline makes it negative.
 *
 * @param list<float> $samples
 */
function net_median(array $samples): float
{
    return max(0.0, median($samples));
}

/** @param list<float> $samples */
function spread(array $samples): string
{
    return count($samples) < 2 ? '' : ' ± ' . number_format((quantile($samples, 0.75) - quantile($samples, 0.25)) / 2);
}

function ratio(float $ours, float $theirs): string
{
    return min($ours, $theirs) > 0 ? number_format($ours / $theirs, $ours < $theirs / 10 ? 3 : 2) : '';
}

/**
 * @param list<string> $headings
 * @param list<list<string>> $rows
 */
function markdown_table(array $headings, array $rows): string
{
    $line = static fn(array $cells): string => '| ' . implode(' | ', $cells) . " |\n";
    return "\n" . $line($headings) . str_repeat('|---', count($headings)) . "|\n" . implode(array_map($line, $rows));
}

function save_report(string $name, string $text): void
{
    $folder = dirname(__DIR__, 2) . '/target/bench';
    is_dir($folder) || mkdir($folder, 0777, true);
    file_put_contents("$folder/$name", $text);
    echo "\nWritten: $folder/$name\n";
}
