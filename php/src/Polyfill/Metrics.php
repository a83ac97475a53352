<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** The extension's metrics. Most are about other hosts, and stay 0. */
final class Metrics
{
    /** @var array<string, int> by name and labels */
    private array $samples = [];

    public function count(string $sample, int $by = 1): void
    {
        $this->samples[$sample] = $this->value($sample) + $by;
    }

    /** Counts a hit or a miss, and returns the value. */
    public function read(?string $value): ?string
    {
        $this->count($value === null ? 'ephpm_kv_read_misses_total' : 'ephpm_kv_read_hits_total');
        return $value;
    }

    public function value(string $sample): int
    {
        return $this->samples[$sample] ?? 0;
    }

    /** @param array<string, int> $gauges what is not counted */
    public function text(array $gauges): string
    {
        // What the extension says when nothing has happened yet.
        $text = file_get_contents(__DIR__ . '/metrics.txt');
        foreach ($this->samples + $gauges as $sample => $value) {
            $text = str_replace("\n$sample 0\n", "\n$sample $value\n", $text);
        }
        return $text;
    }
}
