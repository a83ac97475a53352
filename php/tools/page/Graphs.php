<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Small graphs of a host's history. */
final class Graphs
{
    /** @var list<array{array<string, int|float>, array<string, int|float>}> each sample with the next one */
    private array $steps = [];

    /**
     * @param list<array<string, int|float>> $history oldest first, and not empty
     * @param float $span the width of a graph, in seconds
     */
    public function __construct(private readonly array $history, private readonly float $span)
    {
        // The last sample is of this moment. A rate over a very short time would be noise.
        if (count($history) > 2 && $history[count($history) - 2]['age'] < 5) {
            $history = [...array_slice($history, 0, -2), ...array_slice($history, -1)];
        }
        for ($at = 1; $at < count($history); $at++) {
            $this->steps[] = [$history[$at - 1], $history[$at]];
        }
    }

    /** The growth of a total in a second. */
    public function rate(string $title, string $field, bool $alarming = false): string
    {
        $rates = [];
        foreach ($this->steps as [$from, $to]) {
            $rates[] = max(0, $to[$field] - $from[$field]) / max(1, $from['age'] - $to['age']);
        }
        $show = static fn(int|float $it): string => number_format($it, $it > 0 && $it < 10 ? 1 : 0) . '/s';
        $peak = max([0, ...$rates]);
        $line = $this->line($title, $rates, $peak, $alarming && $peak > 0 ? 'bad' : 'line');
        return self::figure($title, $show(array_pop($rates) ?? 0), $line, 'peak ' . $show($peak));
    }

    /** The share of hits, of a `hit_history`. */
    public function hits(): string
    {
        $whole = HitRate::over($this->history);
        [$shares, $now] = [[], $whole];
        foreach ($this->steps as $at => [$from, $to]) {
            $now = HitRate::between($whole->of, $from, $to);
            if (($share = $now->share()) !== null) {
                $shares[$at] = $share;
            }
        }
        $line = $this->line($whole->title(), $shares, 1);
        return self::figure($whole->title(), $now->percent() ?: '–', $line, 'mean ' . ($whole->percent() ?: '–'));
    }

    public function memory(int $total): string
    {
        $used = array_map(static fn(array $step): int|float => $step[1]['memory_used'], $this->steps);
        $now = $this->history[count($this->history) - 1]['memory_used'];
        return self::figure('Memory', size($now), $this->line('Memory', $used, $total), 'of ' . size($total));
    }

    /** @param array<int, int|float> $values by step; a step without one is a gap */
    private function line(string $title, array $values, int|float $top, string $class = 'line'): string
    {
        $path = '';
        foreach ($values as $at => $value) {
            [$from, $to] = $this->steps[$at];
            $path .= sprintf(
                '%s%.1F %.1FH%.1F',
                isset($values[$at - 1]) ? 'L' : 'M',
                100 - 100 * $from['age'] / $this->span,
                29 - 28 * $value / ($top ?: 1),
                100 - 100 * $to['age'] / $this->span,
            );
        }
        return "<svg class=\"$class\" viewBox=\"0 0 100 30\" preserveAspectRatio=\"none\" role=\"img\" "
            . "aria-label=\"$title over time\"><path d=\"$path\"/></svg>";
    }

    private static function figure(string $title, string $now, string $line, string $scale): string
    {
        return "<figure><figcaption>$title <strong>$now</strong></figcaption>$line<small>$scale</small></figure>";
    }
}
