<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/**
 * What a host knows at one moment. Modules of earlier releases lack the optional keys.
 *
 * @psalm-type Member = array{node_id: string, address: string, live: bool, owner_slots: int, client: bool, left?: bool}
 * @psalm-type Info = array{
 *     version: string, state: string, reason: string, node_id: string, node_pid: int, clustered: bool, epoch: int,
 *     members: list<Member>, entries: int, memory_used: int, memory_total: int, layout: int, protocol: int,
 *     memory?: array<string, array{bytes: int, entries: int, evictions: int, refusals: int}>,
 *     origin: string, snapshot: string, snapshot_time: int, snapshot_error: string, ...
 * }
 * @psalm-type Host = array{
 *     node_id: string, version: string, state: string, reason: string, entries: int, memory_used: int,
 *     memory_total: int, history: list<array<string, int|float>>, zone?: string,
 *     hit_history?: list<array<string, int|float>>
 * }
 */
final class Facts
{
    /**
     * @param Info $info
     * @param list<Host> $hosts empty if the other hosts were not asked
     * @param array<string> $settings the server's entries of php.ini; empty if they are unknown
     */
    public function __construct(
        public readonly array $info,
        public readonly array $hosts,
        public readonly Samples $samples,
        public readonly array $settings,
    ) {
    }

    /** Asks no other host. */
    public static function ofHost(): self
    {
        return new self(ephpm_kv_info(), [], new Samples(ephpm_kv_metrics()), []);
    }

    /** @param bool $hasSettings whether this process has the server's php.ini */
    public static function ofCluster(bool $hasSettings = false): self
    {
        // The hosts may take a second to answer, so this host is read after them.
        $hosts = ephpm_kv_hosts();
        return new self(ephpm_kv_info(), $hosts, new Samples(ephpm_kv_metrics()), $hasSettings ? self::settings() : []);
    }

    /** @return array<string> the entries of this process */
    public static function settings(): array
    {
        return array_map(strval(...), ini_get_all('ephpm_kv', false) ?: []);
    }
}
