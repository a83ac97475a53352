<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use Generator;
use RuntimeException;

/** Writes records into the cluster. */
final class Import
{
    /** @var ?array<string, list<string>> by namespace: the prefixes that this cluster drains */
    private ?array $drained = null;

    /**
     * @param ?string $namespace the only one that may change; null for all
     * @param bool $restartsDrains the operator knows that drains hand out the totals again
     */
    public function __construct(
        private readonly Tally $tally,
        private readonly ?string $namespace,
        private readonly bool $replaces,
        private readonly bool $isDryRun,
        private readonly bool $restartsDrains,
    ) {
    }

    /**
     * @param iterable<Record> $records
     * @throws RuntimeException with a text that says whether anything has changed
     */
    public function run(iterable $records): void
    {
        try {
            self::checkReleases();
            $spool = new Spool($this->selected($records));
        } catch (RuntimeException $error) {
            throw new RuntimeException("{$error->getMessage()}. Nothing has changed");
        }
        try {
            $refused = $this->write($spool);
            if (!$this->isDryRun && self::mayHaveEvicted()) {
                $this->findEvicted($spool, $refused);
            }
        } catch (RuntimeException $error) {
            $state = $this->isDryRun ? 'Nothing has changed' : 'Some keys may be imported: run the import again';
            throw new RuntimeException("{$error->getMessage()}. $state");
        }
    }

    /** An older owner would stop the import half way. */
    private static function checkReleases(): void
    {
        foreach (ephpm_kv_hosts() as $host) {
            if (preg_match('/^0\.[123]\./', $host['version'])) {
                throw new RuntimeException("$host[node_id] runs $host[version], and an import needs 0.4 on all hosts");
            }
        }
    }

    /**
     * @param iterable<Record> $records
     * @return Generator<int, Record>
     */
    private function selected(iterable $records): Generator
    {
        $progress = new Progress('reading');
        $drain = null;
        foreach ($records as $record) {
            $progress->add(1);
            if ($record->namespace !== ($this->namespace ?? $record->namespace)) {
                $this->tally->skip('in other namespaces');
            } elseif ($record->kind === 'drain') {
                $drain = substr($record->key, strlen('drain:'));
                $this->tally->skip('drains');
            } else {
                $drain ??= $this->replaces && !$this->restartsDrains ? $this->drainOf($record) : null;
                yield $record;
            }
        }
        if ($drain !== null && !$this->restartsDrains) {
            throw new RuntimeException(
                "the drain of '$drain' would hand out its totals again: read EXPORT.md, and pass --restart-drains",
            );
        }
    }

    /** The prefix of a drain that runs here and would count this record. Redis or an early export cannot name it. */
    private function drainOf(Record $record): ?string
    {
        if ($record->kind !== 'counter' && $record->kind !== 'integer') {
            return null;
        }
        $this->drained ??= self::drainedPrefixes();
        foreach ($this->drained[$record->namespace] ?? [] as $prefix) {
            if (str_starts_with($record->key, $prefix)) {
                return $prefix;
            }
        }
        return null;
    }

    /** @return array<string, list<string>> by namespace. Only an export reaches all of them */
    private static function drainedPrefixes(): array
    {
        $prefixes = [];
        try {
            foreach (Export::records(null, new Tally(), 'searching for drains among') as $record) {
                if ($record->kind === 'drain') {
                    $prefixes[$record->namespace][] = substr($record->key, strlen('drain:'));
                }
            }
        } catch (RuntimeException $error) {
            throw new RuntimeException("{$error->getMessage()}. --restart-drains skips this search for drains");
        }
        return $prefixes;
    }

    /** @return array<string, int> the number of refused records, by kind */
    private function write(Spool $spool): array
    {
        $refused = [];
        $mode = $this->isDryRun ? 'check' : ($this->replaces ? 'replace' : 'add');
        foreach (self::results($spool, $mode) as $kind => $result) {
            if ($result === 'written' || $result === 'missing' || $result === 'exists' && $this->replaces) {
                $this->tally->count($kind);
            } elseif ($result === 'exists' || $result === 'expired') {
                $this->tally->skip($result === 'exists' ? 'exist already' : 'expired');
            } else {
                $why = (string) preg_replace('/^.*": /s', '', $result);
                $this->tally->fail($why);
                $this->tally->notes[$why] ??= "the first was $result";
                $refused[$kind] = ($refused[$kind] ?? 0) + 1;
            }
        }
        return $refused;
    }

    private static function mayHaveEvicted(): bool
    {
        foreach (ephpm_kv_hosts() as $host) {
            if (2 * $host['memory_used'] >= $host['memory_total']) {
                return true;
            }
        }
        return false;
    }

    /**
     * In a full memory, a write succeeds at the cost of an earlier one.
     *
     * @param array<string, int> $refused by kind: so many missing keys are counted already
     */
    private function findEvicted(Spool $spool, array $refused): void
    {
        foreach (self::results($spool, 'check') as $kind => $result) {
            if ($result === 'exists' || $result === 'expired') {
                continue;
            }
            $refused[$kind] = ($refused[$kind] ?? 0) - 1;
            if ($refused[$kind] < 0) {
                $why = "$kind keys that were evicted (ephpm_kv.memory) or deleted meanwhile";
                $kind === 'cache' ? $this->tally->skip($why) : $this->tally->fail($why);
            }
        }
    }

    /** @return Generator<string, string> the kind of each record, and its result */
    private static function results(Spool $spool, string $mode): Generator
    {
        $progress = new Progress($mode === 'check' ? 'checking' : 'importing', $spool->count);
        foreach ($spool->batches() as $batch) {
            $results = ephpm_kv_import($batch, $mode) ?: throw new RuntimeException('the import has failed');
            foreach ($batch as $at => $record) {
                yield $record['kind'] => $results[$at];
            }
            $progress->add(count($batch));
        }
    }
}
