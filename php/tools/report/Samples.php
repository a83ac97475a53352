<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** The metrics of a host. Names are without `ephpm_kv_`. */
final class Samples
{
    /** @param string $text of ephpm_kv_metrics() */
    public function __construct(private readonly string $text)
    {
    }

    /** @param string $name with its labels as written. A sample that the module lacks is 0 */
    public function of(string $name): float
    {
        return floatval(matched('/^ephpm_kv_' . preg_quote($name, '/') . ' (\S+)$/m', $this->text)[1] ?? 0);
    }

    /** @return array<float> the sums of a metric, by the value of its first label */
    public function byLabel(string $metric): array
    {
        $sums = [];
        foreach (all_matched("/^ephpm_kv_$metric" . '\{\w+="([^"]*)".*} (\S+)$/m', $this->text) as $match) {
            $sums[$match[1]] = ($sums[$match[1]] ?? 0.0) + floatval($match[2]);
        }
        return $sums;
    }
}
