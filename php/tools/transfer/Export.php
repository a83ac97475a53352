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
     * @param string $doing begins the line of the progress
     * @return Generator<int, Record>
     * @throws RuntimeException if it may miss a key, or if the namespace has none
     */
    public static function records(?string $namespace, Tally $tally, string $doing = 'exporting'): Generator
    {
        $progress = new Progress($doing);
        $cursor = '0';
        $isEmpty = true;
        do {
            [$cursor, $page] = ephpm_kv_export($cursor) ?: throw new RuntimeException('the export has failed');
            $progress->add(count($page));
            foreach ($page as $it) {
                $record = new Record($it['namespace'], $it['kind'], $it['key'], $it['value'], $it['expires']);
                $record = self::of($record, $namespace, $tally);
                if ($record !== null) {
                    $isEmpty = false;
                    $tally->count($record->kind);
                    yield $record;
                }
            }
        } while ($cursor !== '0');
        // A mistyped name must not replace a backup with an empty one.
        if ($isEmpty && $namespace !== null) {
            throw new RuntimeException("the namespace '$namespace' has no key to export");
        }
    }

    /** What the file says about a key. The marks of drains name incarnations, which no other cluster has. */
    private static function of(Record $record, ?string $namespace, Tally $tally): ?Record
    {
        if ($record->namespace !== ($namespace ?? $record->namespace)) {
            $tally->skip('in other namespaces');
            return null;
        }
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
