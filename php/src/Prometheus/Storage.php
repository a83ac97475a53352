<?php

declare(strict_types=1);

namespace Ephpm\Kv\Prometheus;

use Ephpm\Kv\Extension;
use Ephpm\Kv\Space;
use Prometheus\Exception\StorageException;
use Prometheus\MetricFamilySamples;
use Prometheus\Storage\Adapter;

/**
 * Keeps the metrics of promphp/prometheus_client_php for the whole cluster: `new CollectorRegistry(new Storage())`.
 *
 * A refused update does not fail its request. PHP's error log has the reason.
 */
final class Storage implements Adapter
{
    private readonly Keys $keys;

    /** @param string $prefix of all keys, at most 64 bytes. It keeps applications apart */
    public function __construct(private readonly string $prefix = 'prometheus:')
    {
        function_exists('ephpm_kv_incr_async') || throw new StorageException('Metrics need ephpm_kv 0.2.0 or later.');
        $this->keys = new Keys($prefix);
    }

    /** @return list<MetricFamilySamples> */
    public function collect(bool $sortMetrics = true): array
    {
        return Extension::logged(fn(): array => (new Scrape($this->keys))->families($sortMetrics))
            ?? throw new StorageException("Cannot read the metrics: see PHP's error log.");
    }

    /** @param array<mixed> $data */
    public function updateCounter(array $data): void
    {
        Extension::logged(fn() => Sum::add($this->keys->sum($this->series($data)), +$data['value']));
    }

    /** @param array<mixed> $data */
    public function updateGauge(array $data): void
    {
        Extension::logged(function () use ($data): void {
            $series = $this->series($data);
            if ($data['command'] === self::COMMAND_SET) {
                $this->setGauge($series, $data['name'], $data['value']);
                return;
            }
            // This counter tells a later set that the gauge has a sum.
            $sum = $this->keys->sum($series);
            ephpm_kv_exists($sum) || ephpm_kv_incr($sum, 0);
            Sum::add($sum, +$data['value']);
        });
    }

    /** @param array<mixed> $data */
    public function updateHistogram(array $data): void
    {
        Extension::logged(function () use ($data): void {
            $series = $this->series($data);
            foreach ([...$data['buckets'], INF] as $bound) {
                if ($data['value'] <= $bound) {
                    break;
                }
            }
            ephpm_kv_incr_async($this->keys->bucket($series, (float)$bound));
            Sum::add($this->keys->sum($series), $data['value']);
        });
    }

    /** @param array<mixed> $data */
    public function updateSummary(array $data): void
    {
        // Exact quantiles need each observation. Their number has no bound, so full memory may evict them.
        Extension::logged(fn(): bool => ephpm_kv_set(
            $this->keys->observations . $this->series($data) . '/' . bin2hex(random_bytes(8)),
            serialize((float)$data['value']),
            Extension::ttl($data['maxAgeSeconds']),
        ));
    }

    public function wipeStorage(): void
    {
        foreach ([$this->keys->descriptions, $this->keys->values, $this->keys->observations] as $prefix) {
            Extension::deletePrefix($prefix) || throw new StorageException('Some metrics may be left: see `ephpm-kv why`.');
        }
    }

    /** A set leaves the sum alone and notes its parts, so it is one write, and it loses no simultaneous increment. */
    private function setGauge(string $series, string $name, float $value): void
    {
        [$sum, $key] = [$this->keys->sum($series), $this->keys->base($series)];
        $base = serialize([$value, ephpm_kv_exists($sum) ? Sum::freshParts($sum) : null]);
        // Each registry sets php_info, and such a gauge is constant. For any other, an equal copy may be out of date.
        if (!str_ends_with($name, '_info') || ephpm_kv_get($key) !== $base) {
            ephpm_kv_set($key, $base, 0, ...Extension::kind('keep'));
        }
    }

    /**
     * Returns the id of an update's series, and stores its description. It looks each time, because any host may have wiped it.
     *
     * @param array<mixed> $data
     * @throws \ValueError for text that would make Prometheus reject every scrape
     */
    private function series(array $data): string
    {
        $labels = array_combine($data['labelNames'], array_map(strval(...), $data['labelValues']));
        $sorted = $labels;
        ksort($sorted);
        $id = Keys::hash(serialize([$data['type'], $data['name'], $sorted]));
        $bounds = array_values($data['buckets'] ?? $data['quantiles'] ?? []);
        // During a deploy, two versions of an application describe one series. Each has its own key, or they would overwrite it in turn.
        $key = $this->keys->descriptions . Keys::hash($id . $data['help'] . pack('E*', ...$bounds));
        if (!ephpm_kv_exists($key)) {
            preg_match('//u', implode(' ', $labels)) || throw new \ValueError("a label of the metric $data[name] is not UTF-8");
            Space::announcePrefix($this->prefix);
            $description = ['id' => $id, 'labels' => $labels, 'bounds' => $bounds, 'created' => microtime(true)]
                + array_intersect_key($data, ['type' => 0, 'name' => 0, 'help' => 0]);
            ephpm_kv_set($key, serialize($description), 0, ...Extension::kind('keep'));
        }
        return $id;
    }
}
