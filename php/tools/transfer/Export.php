<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use Generator;
use RuntimeException;

/** Reads the keys of the cluster. */
final class Export
{
    /**
     * @param ?string $namespace null for all
     * @return Generator<int, Record>
     * @throws RuntimeException if it may miss a key
     */
    public static function records(?string $namespace, Tally $tally): Generator
    {
        $progress = new Progress('exporting');
        $cursor = '0';
        do {
            [$cursor, $page] = ephpm_kv_export($cursor) ?: throw new RuntimeException('the export has failed');
            $progress->add(count($page));
            foreach ($page as $it) {
                $record = new Record($it['namespace'], $it['kind'], $it['key'], $it['value'], $it['expires']);
                $record = $record->namespace === ($namespace ?? $record->namespace) ? self::of($record, $tally) : null;
                if ($record !== null) {
                    $tally->count($record->kind);
                    yield $record;
                }
            }
        } while ($cursor !== '0');
    }

    /** What the file says about a key. The marks of drains name incarnations, which no other cluster has. */
    private static function of(Record $record, Tally $tally): ?Record
    {
        $isOfDrain = str_starts_with($record->key, 'drain') && preg_match('/^batch \d+\n/', $record->value) === 1;
        if ($isOfDrain && str_starts_with($record->key, 'drain:')) {
            $tally->notes['drains'] = 'after an import, drains hand out the totals of their counters again';
            return new Record($record->namespace, 'drain', $record->key, '', null);
        }
        if ($record->kind === 'lock' || $isOfDrain && str_starts_with($record->key, 'drained:')) {
            $tally->skip($isOfDrain ? 'marks of drains' : 'locks');
            return null;
        }
        return $record;
    }
}
