<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/** Data in and out: see docs/EXPORT.md. */
final class TransferCommands extends Commands
{
    public function export(string $file): Answer
    {
        if (RedisConnection::isAddress($file)) {
            throw new UsageError('export cannot write to Redis: name a file');
        }
        $tally = new Tally();
        try {
            Files::replace($file, ExportFormat::encode(Export::records($this->options['namespace'] ?? null, $tally)));
        } catch (RuntimeException $error) {
            $state = $file === '-' ? 'The output is no whole export' : 'No file was written';
            throw new RuntimeException("{$error->getMessage()}. $state");
        }
        foreach (self::goneHosts() as $host) {
            $tally->notes["gone $host"] = "$host is gone: the export lacks what only that host has";
        }
        return $tally->answer('exported', isAside: $file === '-');
    }

    public function import(string $source): Answer
    {
        $tally = new Tally();
        if (RedisConnection::isAddress($source)) {
            $keys = new RedisKeys($this->options, self::namespace());
            $records = (new RedisSource(RedisConnection::open($source, $this->options), $keys, $tally))->records();
        } else {
            $ofRedis = [...RedisKeys::OPTIONS, ...array_keys(RedisConnection::TLS_OPTIONS)];
            foreach (array_filter($ofRedis, $this->has(...)) as $option) {
                throw new UsageError("--$option is only for an import from Redis");
            }
            $records = ExportFormat::decode(Files::read($source));
        }
        $import = new Import(
            $tally,
            $this->options['namespace'] ?? null,
            replaces: $this->has('replace'),
            isDryRun: $this->has('dry-run'),
            restartsDrains: $this->has('restart-drains'),
        );
        $import->run($records);
        return $tally->answer($this->has('dry-run') ? 'to import' : 'imported');
    }

    public function save(): Answer
    {
        $hosts = ephpm_kv_save() ?: throw new RuntimeException('no host writes snapshots');
        foreach (self::goneHosts() as $host) {
            note("$host is gone, and has written no snapshot");
        }
        $rows = [];
        foreach ($hosts as $host) {
            $rows[] = ['node' => $host['node_id'], 'saved' => $host['file'], 'error' => $host['error']];
        }
        return new Answer($hosts, table($rows), array_filter(array_column($hosts, 'error')) ? 1 : 0);
    }

    /** @return iterable<string> the members that are dead or cut off */
    private static function goneHosts(): iterable
    {
        foreach (ephpm_kv_info()['members'] as $member) {
            if (!$member['live'] && !$member['client'] && !$member['left']) {
                yield $member['node_id'];
            }
        }
    }
}
