<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use Generator;
use RuntimeException;

/** Holds all records of an import on the disk. So a source that fails half way changes nothing, also if it is a pipe. */
final class Spool
{
    private const BATCH_RECORDS = 1000;
    private const BATCH_BYTES = 1 << 20;

    public int $count = 0;
    /** @var resource */
    private mixed $file;

    /** @param iterable<Record> $records */
    public function __construct(iterable $records)
    {
        $this->file = Files::temporary();
        [$batch, $bytes] = [[], 0];
        foreach ($records as $record) {
            $batch[] = $record->fields();
            $bytes += strlen($record->value);
            if (count($batch) >= self::BATCH_RECORDS || $bytes >= self::BATCH_BYTES) {
                $this->append($batch);
                [$batch, $bytes] = [[], 0];
            }
        }
        $this->append($batch);
    }

    /** @return Generator<list<array{namespace: string, kind: string, key: string, value: string, expires: ?int}>> */
    public function batches(): Generator
    {
        rewind($this->file);
        for ($left = $this->count; $left > 0; $left -= count($batch)) {
            $bytes = (string) stream_get_contents($this->file, (int) fgets($this->file));
            /** @var list<array{namespace: string, kind: string, key: string, value: string, expires: ?int}> $batch */
            $batch = @unserialize($bytes) ?: throw new RuntimeException('cannot read the temporary file');
            yield $batch;
        }
    }

    /** @param list<array<string, mixed>> $batch */
    private function append(array $batch): void
    {
        $bytes = serialize($batch);
        Files::write($this->file, [strlen($bytes) . "\n", $bytes], 'to ' . sys_get_temp_dir() . ' (TMPDIR)');
        $this->count += count($batch);
    }
}
