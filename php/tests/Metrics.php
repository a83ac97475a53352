<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Prometheus\Storage;

/** Calls the storage as the collectors of PromPHP do. Debian has no package of them. */
final class Metrics
{
    public readonly Storage $storage;

    public function __construct(string $prefix)
    {
        $this->storage = new Storage($prefix);
    }

    /** The metric is named as its type, unless `$more` has a name. */
    public function update(string $type, int|float $value, array $labels = [], mixed ...$more): self
    {
        $this->storage->{"update$type"}($more + [
            'type' => $type, 'name' => $type, 'help' => '', 'value' => $value, 'command' => Storage::COMMAND_INCREMENT_FLOAT,
            'labelNames' => array_keys($labels), 'labelValues' => array_values($labels),
        ]);
        return $this;
    }

    public function set(float $value): self
    {
        return $this->update('gauge', $value, command: Storage::COMMAND_SET);
    }

    /** @return array<string, int|float> by name and labels */
    public function scrape(): array
    {
        $values = [];
        foreach (array_column($this->storage->collect(), 'data') as $family) {
            foreach ($family['samples'] as $sample) {
                $labels = array_combine([...$family['labelNames'], ...$sample['labelNames']], $sample['labelValues']);
                $name = trim("$sample[name] " . urldecode(http_build_query($labels)));
                $values[$name] = isset($values[$name]) ? throw new \LogicException("$name comes twice") : $sample['value'];
            }
        }
        return $values;
    }
}
