<?php

declare(strict_types=1);

namespace Ephpm\Kv\Prometheus;

use Ephpm\Kv\Extension;
use Prometheus\MetricFamilySamples;

/**
 * One reading of all metrics of a {@see Storage}.
 *
 * @internal
 * @phpstan-type Series array{id: string, type: string, name: string, help: string, labels: array<string, string>, bounds: list<int|float>, created: float}
 * @phpstan-type Row array{string, array<string, int|float|string>, int|float} the end of a sample's name, its further labels, and its value
 */
final class Scrape
{
    /** @var array<string, list<float>>|null by series */
    private ?array $observations = null;

    public function __construct(private readonly Keys $keys)
    {
    }

    /** @return list<MetricFamilySamples> */
    public function families(bool $sorted): array
    {
        $metrics = $this->metrics();
        ksort($metrics);
        return array_values(array_filter(array_map(fn(array $metric): ?MetricFamilySamples => $this->family($metric, $sorted), $metrics)));
    }

    /** @return array<string, non-empty-array<string, Series>> by name and id, the newest first */
    private function metrics(): array
    {
        $descriptions = self::readAll($this->keys->descriptions);
        usort($descriptions, static fn(array $a, array $b): int => $b['created'] <=> $a['created']);
        [$metrics, $types] = [[], []];
        foreach ($descriptions as $series) {
            ['name' => $name, 'id' => $id, 'type' => $type] = $series;
            if (($types[$name] ??= $type) !== $type) {
                Extension::log("the metric $name has two types: a scrape shows only the newer one");
            } elseif (!isset($metrics[$name][$id])) {
                $metrics[$name][$id] = $series;
            } else {
                // Without the buckets of an older description, the count would fall.
                $bounds = array_unique([...$metrics[$name][$id]['bounds'], ...$series['bounds']], SORT_NUMERIC);
                sort($bounds);
                $metrics[$name][$id]['bounds'] = $bounds;
            }
        }
        return $metrics;
    }

    /** @param non-empty-array<string, Series> $metric */
    private function family(array $metric, bool $sorted): ?MetricFamilySamples
    {
        ['name' => $name, 'type' => $type, 'help' => $help, 'labels' => $newest] = reset($metric);
        // If a deploy has changed the names of the labels, each sample has its own.
        $shared = array_filter($metric, static fn(array $series): bool => array_keys($series['labels']) !== array_keys($newest)) ? [] : $newest;
        $sorted && usort($metric, static fn(array $a, array $b): int => strcmp(implode("\0", $a['labels']), implode("\0", $b['labels'])));
        $samples = [];
        foreach ($metric as $series) {
            $rows = match ($type) {
                'gauge' => $this->gauge($series['id']),
                'histogram' => $this->histogram($series['id'], $series['bounds']),
                'summary' => $this->summary($series['id'], $series['bounds']),
                default => [['', [], $this->sum($series['id'])]],
            };
            foreach ($rows as [$suffix, $further, $value]) {
                $labels = $series['labels'] + $further;
                $own = array_keys(array_diff_key($labels, $shared));
                $samples[] = ['name' => $name . $suffix, 'labelNames' => $own, 'labelValues' => array_values($labels), 'value' => $value];
            }
        }
        $family = ['name' => $name, 'type' => $type, 'help' => $help, 'labelNames' => array_keys($shared), 'samples' => $samples];
        return $samples === [] ? null : new MetricFamilySamples($family);
    }

    private function sum(string $series): int|float
    {
        return Sum::total(...array_map(intval(...), Extension::many(Sum::keys($this->keys->sum($series)))));
    }

    /** @return list<Row> */
    private function gauge(string $series): array
    {
        [$sum, $stored] = [$this->keys->sum($series), ephpm_kv_get($this->keys->base($series))];
        if ($stored === null) {
            // A gauge whose set was refused has no value, and 0 would be a wrong one.
            return ephpm_kv_exists($sum) ? [['', [], $this->sum($series)]] : [];
        }
        [$base, $before] = self::decode($stored);
        // The set has read the parts at their owner, and this host's copies may be older.
        $gain = $before === null
            ? $this->sum($series)
            : Sum::total(...array_map(static fn(int $now, int $then): int|float => $now - $then, Sum::freshParts($sum), $before));
        // PHP prints only 14 digits of a float.
        return [['', [], (abs($base) < 2 ** 53 && floor($base) === $base ? (int)$base : $base) + $gain]];
    }

    /**
     * @param list<int|float> $bounds
     * @return list<Row>
     */
    private function histogram(string $series, array $bounds): array
    {
        $bounds = [...array_filter($bounds, static fn($bound): bool => $bound < INF), INF];
        $counts = Extension::many(array_map(fn($bound): string => $this->keys->bucket($series, (float)$bound), $bounds));
        [$rows, $count] = [[], 0];
        foreach ($bounds as $at => $bound) {
            $rows[] = ['_bucket', ['le' => $bound === INF ? '+Inf' : (string)$bound], $count += (int)$counts[$at]];
        }
        return [...$rows, ['_count', [], $count], ['_sum', [], $this->sum($series)]];
    }

    /**
     * @param list<int|float> $quantiles
     * @return list<Row>
     */
    private function summary(string $series, array $quantiles): array
    {
        if ($this->observations === null) {
            $this->observations = [];
            foreach (self::readAll($this->keys->observations) as $key => $value) {
                $this->observations[explode('/', substr($key, strlen($this->keys->observations)))[0]][] = $value;
            }
        }
        $values = $this->observations[$series] ?? [];
        sort($values);
        $row = static fn($quantile): array => ['', ['quantile' => $quantile], $values[(int)ceil(count($values) * $quantile) - 1]];
        return $values === [] ? [] : [...array_map($row, $quantiles), ['_count', [], count($values)], ['_sum', [], array_sum($values)]];
    }

    /** @return array<string, mixed> by key */
    private static function readAll(string $prefix): array
    {
        $keys = ephpm_kv_keys(addcslashes($prefix, '*?[\\') . '*');
        ephpm_kv_degraded() && Extension::log('a scrape may lack the updates of other hosts: ' . ephpm_kv_degraded_reason());
        return array_map(self::decode(...), array_filter(array_combine($keys, Extension::many($keys)), is_string(...)));
    }

    private static function decode(string $stored): mixed
    {
        return unserialize($stored, ['allowed_classes' => false]);
    }
}
