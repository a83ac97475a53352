<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** This process, which is the whole cluster. Of php.ini it knows `enabled`, `memory`, `value_max` and `zone`. */
final class Host
{
    public readonly bool $enabled;
    public readonly int $memory;
    public readonly int $valueMax;
    public readonly Store $keys;
    /** Rate limits, apart from what scripts store. */
    public readonly Store $limits;
    public readonly Metrics $metrics;

    public static function here(): self
    {
        static $here;
        return $here ??= new self();
    }

    private function __construct()
    {
        $this->enabled = filter_var(self::setting('enabled', '1'), FILTER_VALIDATE_BOOL);
        $this->memory = self::size('memory', '64M');
        $this->valueMax = self::size('value_max', '1M');
        $this->metrics = new Metrics();
        $this->keys = new Store($this->memory, $this->valueMax, $this->metrics);
        $this->limits = new Store($this->memory, $this->valueMax, $this->metrics);
    }

    /** An entry of php.ini. ini_get() has only those of extensions that are loaded. */
    private static function setting(string $name, string $default): string
    {
        $value = get_cfg_var("ephpm_kv.$name");
        return $value === false ? $default : $value;
    }

    /** An entry in bytes, with the extension's units. PHP reads any other text, or warns about it. */
    private static function size(string $name, string $default): int
    {
        $text = self::setting($name, $default);
        if (!preg_match('/^\s*(\d+(?:\.\d+)?)\s*(?:([KMG])i?)?B?\s*$/i', $text, $parts)) {
            return ini_parse_quantity($text);
        }
        return (int)round(floatval($parts[1]) * ini_parse_quantity('1' . ($parts[2] ?? '')));
    }

    public function metrics(): string
    {
        $info = $this->info();
        $gauges = ['ephpm_kv_entries' => $info['entries'], 'ephpm_kv_memory_bytes' => $info['memory_used']];
        $gauges['ephpm_kv_memory_total_bytes'] = $info['memory_total'];
        foreach ($info['memory'] as $kind => $use) {
            $gauges["ephpm_kv_kind_bytes{kind=\"$kind\"}"] = $use['bytes'];
        }
        return $this->enabled ? $this->metrics->text($gauges) : '';
    }

    /** @return list<array<string, mixed>> */
    public function hosts(): array
    {
        $fields = array_flip(['node_id', 'version', 'state', 'reason', 'entries', 'memory_used', 'memory_total']);
        $info = $this->info();
        $host = [...$fields, ...array_intersect_key($info, $fields), 'history' => [], 'zone' => $info['zone']];
        return $this->enabled ? [[...$host, 'hit_history' => [['age' => 0.0, ...$this->hits()]]]] : [];
    }

    /** @return array<string, mixed> */
    public function info(): array
    {
        return [
            'version' => 'polyfill',
            'state' => $this->enabled ? 'alone' : 'disabled',
            'reason' => $this->enabled
                ? 'the extension is not loaded: this process counts alone, and forgets all when its request ends'
                : 'ephpm_kv.enabled is 0',
            'node_id' => $this->enabled ? (string)gethostname() : '',
            'node_pid' => 0,
            'clustered' => false,
            'epoch' => 0,
            'members' => [],
            'entries' => $this->keys->count() + $this->limits->count(),
            'memory_used' => $this->keys->used() + $this->limits->used(),
            'memory_total' => $this->enabled ? $this->memory : 0,
            'memory' => $this->kinds(),
            'layout' => 0,
            'protocol' => 0,
            'origin' => '',
            'snapshot' => '',
            'snapshot_time' => 0,
            'snapshot_error' => '',
            'cluster' => '',
            'zone' => $this->enabled ? self::setting('zone', '') : '',
            ...$this->hits(),
        ];
    }

    /** @return array<string, int> */
    private function hits(): array
    {
        $counts = [];
        foreach (['cache_hits', 'cache_misses', 'read_hits', 'read_misses'] as $name) {
            $counts[$name] = $this->enabled ? $this->metrics->value("ephpm_kv_{$name}_total") : 0;
        }
        return $counts;
    }

    /** @return array<string, array{bytes: int, entries: int, evictions: int, refusals: int}> */
    private function kinds(): array
    {
        $kinds = [];
        foreach (Kind::cases() as $kind) {
            $sizes = [...$this->keys->sizes($kind), ...$this->limits->sizes($kind)];
            $kinds[$kind->value] = [
                'bytes' => array_sum($sizes),
                'entries' => count($sizes),
                'evictions' => $this->metrics->value($kind->sample('evictions')),
                'refusals' => $this->metrics->value($kind->sample('refusals')),
            ];
        }
        return $kinds;
    }
}
