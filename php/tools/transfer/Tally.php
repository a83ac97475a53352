<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** What has become of the keys of an export or an import. */
final class Tally
{
    /** @var array<string, int> the exported or written keys, by kind */
    private array $kinds = [];
    /** @var array<string, int> the keys that are left out on purpose, by reason */
    private array $skipped = [];
    /** @var array<string, int> the keys that should have arrived and have not, by reason */
    public array $failed = [];
    /** @var array<string, string> by topic */
    public array $notes = [];

    public function count(string $kind): void
    {
        $this->kinds[$kind] = ($this->kinds[$kind] ?? 0) + 1;
    }

    public function skip(string $why): void
    {
        $this->skipped[$why] = ($this->skipped[$why] ?? 0) + 1;
    }

    public function fail(string $why): void
    {
        $this->failed[$why] = ($this->failed[$why] ?? 0) + 1;
    }

    /** @param string $verb what has happened to the counted keys */
    public function answer(string $verb, bool $isAside = false): Answer
    {
        ksort($this->kinds);
        $keys = array_sum($this->kinds);
        $lines = ["keys $verb: " . number_format($keys)];
        foreach (['  ' => $this->kinds, 'skipped, ' => $this->skipped, 'FAILED, ' => $this->failed] as $lead => $all) {
            foreach ($all as $label => $count) {
                $lines[] = "$lead$label: " . number_format($count);
            }
        }
        foreach ($this->notes as $note) {
            $lines[] = "note: $note";
        }
        $result = [
            'keys' => $keys,
            'kinds' => (object) $this->kinds,
            'skipped' => (object) $this->skipped,
            'failed' => (object) $this->failed,
            'notes' => array_values($this->notes),
        ];
        return new Answer($result, implode("\n", array_map(shown(...), $lines)), $this->failed ? 1 : 0, $isAside);
    }
}
