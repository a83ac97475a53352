<?php
// Prints the results row by row and writes them to a report with a chart.

declare(strict_types=1);

final class Report
{
    private const COLUMNS = "%-56s %11s %11s %-4s %7s  %-18s %6s %6s  %s\n";

    /** @var array<string, list<Row>> */
    private array $sections = [];

    public function __construct(private int $rounds)
    {
        echo "$rounds interleaved rounds. Ratio: median (smallest to largest)\n";
        printf(self::COLUMNS, '', 'ours', 'theirs', '', 'ratio', '', 'bar', 'goal', 'met');
    }

    /** Measures rows in interleaved rounds and prints them. EPHPM_KV_BENCH_ONLY, a regular expression, picks rows. */
    public function measure(string $title, array $rows, ?int $rounds = null): void
    {
        $rows = array_filter($rows, static fn(Row $row): bool => preg_match('~' . getenv('EPHPM_KV_BENCH_ONLY') . '~', $row->what) === 1);
        if ($rows === []) {
            return;
        }
        for ($round = 0; $round < ($rounds ?? $this->rounds); $round++) {
            foreach ($rows as $row) {
                $row->round();
            }
        }
        $this->sections[$title] = $rows;
        echo "\n$title\n";
        foreach ($rows as $row) {
            printf(self::COLUMNS, $row->what, ...self::cells($row));
        }
    }

    /** @return list<string> */
    private static function cells(Row $row): array
    {
        $ratios = $row->ratios();
        $number = static fn(float $value): string => number_format($value, $value < 1_000 ? 2 : 0);
        return [
            $number(median($row->ours)), $number(median($row->theirs)), $row->unit, sprintf('%.2f', median($ratios)),
            sprintf('(%.2f to %.2f)', min($ratios), max($ratios)), (string)$row->bar, (string)$row->goal, $row->verdict(),
        ];
    }

    /** Writes report.md and ratios.svg to the folder. */
    public function write(string $folder): void
    {
        is_dir($folder) || mkdir($folder, 0777, true);
        $text = "# Measured in one run\n\n$this->rounds interleaved rounds, " . trim(`nproc`) . " cores. Ratio: median (smallest to largest).\n\n![](ratios.svg)\n";
        foreach ($this->sections as $title => $rows) {
            $text .= "\n## $title\n\n| | ours | theirs | | ratio | | bar | goal | met |\n|---|---|---|---|---|---|---|---|---|\n";
            foreach ($rows as $row) {
                $text .= '| ' . implode(' | ', [$row->what, ...self::cells($row)]) . " |\n";
            }
        }
        file_put_contents("$folder/report.md", $text);
        file_put_contents("$folder/ratios.svg", $this->picture());
        echo "\nWritten: $folder/report.md\n";
    }

    /** Draws a bar for each row with a required ratio: measured against required, on a log2 scale. */
    private function picture(): string
    {
        $rows = array_filter(array_merge(...array_values($this->sections)), static fn(Row $row): bool => $row->bar !== null);
        [$lines, $y, $middle, $doubling] = ['', 30, 620, 55];
        foreach ($rows as $row) {
            // A bar to the left is better than required.
            $off = log(median($row->ratios()) / $row->bar, 2) * ($row->more ? -1 : 1);
            $off = max(-4, min(4, $off)) * $doubling;
            $lines .= sprintf(
                '<text x="395" y="%d" text-anchor="end">%s</text><rect x="%.1f" y="%d" width="%.1f" height="12" fill="%s"/>' . "\n",
                $y + 10, htmlspecialchars($row->what), $middle + min(0, $off), $y, max(1, abs($off)), $off <= 0 ? '#2a7' : '#c33',
            );
            $y += 20;
        }
        return sprintf(
            '<svg xmlns="http://www.w3.org/2000/svg" width="850" height="%d" font-family="sans-serif" font-size="12">' . "\n"
            . '<text x="%d" y="16" text-anchor="middle">better than asked, by doublings | worse</text>' . "\n%s"
            . '<line x1="%d" x2="%d" y1="22" y2="%d" stroke="black"/></svg>' . "\n",
            $y + 10, $middle, $lines, $middle, $middle, $y,
        );
    }
}

/** Wall time of a command, in ms. */
function wall(array $command): float
{
    $start = hrtime(true);
    proc_close(proc_open($command, [], $pipes));
    return (hrtime(true) - $start) / 1e6;
}

/** CPU usage of a process over the given seconds, in % of a core. */
function idle(int $pid, int $seconds): float
{
    [$before, $start] = [processor_time($pid), hrtime(true)];
    sleep($seconds);
    return (processor_time($pid) - $before) / (hrtime(true) - $start) * 100;
}
