<?php

declare(strict_types=1);

namespace Bench;

use Scenario;

/** Formats the figures of Uses. The summary has the tables of README.md, docs/PERFORMANCE.md and benches/README.md. */
final class UsesReport
{
    private const METRICS = [
        'time' => 'time in the store, us',
        'trips' => 'round trips in sequence',
        'clock' => 'round trips by the clock',
        'answers' => 'awaited messages',
        'detours' => "of these, from the host's own node",
    ];
    /** Each use of Redis, and the use of ours that it is compared with. */
    private const PAIRS = [REDIS_PLAIN => OURS_PLAIN, REDIS_TUNED => OURS_TUNED, REDIS_APCU => OURS_TUNED];

    /** @var array<string, list<list<string>>> by the table of the summary */
    private array $rows = [];
    /** @var array<string, list<list<string>>> the same for the rows of Redis, which all scenarios share */
    private array $lastRows = [];
    private string $warnings = '';

    /**
     * Adds a scenario to the summary, and returns its own section.
     *
     * @param array{
     *     server: string,
     *     samples: array<string, array<string, list<list<float>>>>,
     *     costs: array<string, array<string, list<float>>>,
     *     round_trip: float,
     *     steal_percent: float,
     *     failures: array<string, array<string, int>>,
     * } $result
     */
    public function add(Scenario $scenario, array $result): string
    {
        [$title, $samples] = [$scenario->title(), $result['samples']];
        $this->addTimes($scenario, $samples['time']);
        if (!$scenario->isDelayed) {
            $this->addCosts($title, $result['costs']);
        }
        if ($result['failures'] !== []) {
            $failures = json_encode($result['failures'], JSON_THROW_ON_ERROR);
            $this->warnings .= "\n**Failed, missed or degraded** on $title: $failures\n";
        }
        $text = "\n## Uses on $title\n\nServer: {$result['server']}. ";
        $text .= sprintf("Round trip: %.0f us. Steal time: %.1f%%.\n", $result['round_trip'], $result['steal_percent']);
        foreach ($samples as $metric => $byUse) {
            $rows = [];
            foreach ($byUse as $use => $pages) {
                $rows[$use] = [$use, ...self::cells($metric, $pages)];
            }
            $text .= markdown_table([self::METRICS[$metric], ...JOBS, 'the page'], array_values($rows));
            $this->rows[$metric][] = [$title, ...self::cells($metric, $byUse[OURS_TUNED])];
            $this->lastRows[$metric] = array_values(array_intersect_key($rows, REDIS_USES));
        }
        return $text;
    }

    public function summary(): string
    {
        $tables = [
            'headline' => ['time in the store, ours / Redis', 'used plainly', 'MGET and a pipeline', 'APCu in front'],
            'page' => [self::METRICS['time'], OURS_PLAIN, OURS_TUNED, REDIS_PLAIN, REDIS_TUNED, REDIS_APCU],
            'parts' => ['ours and Redis, us', ...JOBS],
            'trips' => [self::METRICS['trips'], ...JOBS, 'the page'],
            'clock' => [self::METRICS['clock'], ...JOBS, 'the page'],
            'answers' => [self::METRICS['answers'], ...JOBS, 'the page'],
            'costs' => ['ours and Redis, for a page', 'processor time, us', 'messages'],
        ];
        $text = '';
        foreach (array_intersect_key($tables, $this->rows) as $table => $headings) {
            $text .= markdown_table($headings, [...$this->rows[$table], ...$this->lastRows[$table] ?? []]);
        }
        $introduction = "\n## The uses in each scenario\n\nbenches/README.md explains these tables.\n";
        return $text === '' ? '' : $introduction . $this->warnings . $text;
    }

    /** @param array<string, list<list<float>>> $times by use, page and job */
    private function addTimes(Scenario $scenario, array $times): void
    {
        $medians = [];
        foreach ($times as $use => $pages) {
            $medians[$use] = round(median(array_map(array_sum(...), $pages)));
        }
        $page = $headline = $parts = [$scenario->title()];
        foreach ($medians as $median) {
            $page[] = number_format($median);
        }
        foreach (self::PAIRS as $theirs => $ours) {
            $headline[] = ratio($medians[$ours], $medians[$theirs]);
        }
        foreach (array_keys(JOBS) as $job) {
            $parts[] = self::both(array_column($times[OURS_TUNED], $job), array_column($times[REDIS_TUNED], $job));
        }
        $this->rows['page'][] = $page;
        $this->rows['parts'][] = $parts;
        if (in_array($scenario->hosts, [3, 10], true)) {
            $this->rows['headline'][] = $headline;
        }
    }

    /** @param array<string, array<string, list<float>>> $costs by metric, use and round */
    private function addCosts(string $title, array $costs): void
    {
        $row = [$title];
        foreach ($costs as $byUse) {
            $row[] = self::both($byUse[OURS_TUNED], $byUse[REDIS_TUNED]);
        }
        $this->rows['costs'][] = $row;
    }

    /**
     * @param array<float> $ours
     * @param array<float> $theirs
     */
    private static function both(array $ours, array $theirs): string
    {
        return number_format(median($ours)) . ' and ' . number_format(median($theirs));
    }

    /**
     * For each job and for the page: the median of a time, or the mean and the 95th percentile of a count.
     *
     * @param list<list<float>> $pages
     * @return list<string>
     */
    private static function cells(string $metric, array $pages): array
    {
        $jobs = array_map(static fn(int $job): array => array_column($pages, $job), array_keys(JOBS));
        $cells = [];
        foreach ([...$jobs, array_map(array_sum(...), $pages)] as $values) {
            $cells[] = $metric === 'time'
                ? number_format(median($values))
                : sprintf('%.1f (%d)', array_sum($values) / count($values), quantile($values, 0.95));
        }
        return $cells;
    }
}
