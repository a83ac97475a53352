<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Keeps the amounts of expired counters for the drains that cover them (docs/design/drain.md). */
final class Ledgers
{
    /** A drain covers its counters for so many milliseconds after a call. */
    private const COVER = 48 * 3_600_000;
    /** About what PHP needs for an account besides the bytes of its key. */
    private const OVERHEAD = 200;

    /** @var array<array-key, array{int, int}> by prefix: when its cover began and when it ends, in milliseconds */
    private array $covers = [];

    /** @var array<array-key, array<array-key, array{int, int|float}>> by prefix and key: first incarnation, sum */
    private array $accounts = [];

    /** The bytes of all accounts. */
    private int $used = 0;

    /** @param int $memory the bytes that all accounts may take */
    public function __construct(private readonly int $memory, private readonly Metrics $metrics)
    {
    }

    /** Notes a call of the drain of `$prefix`, at `$now` milliseconds. */
    public function cover(string $prefix, int $now): void
    {
        $this->covers[$prefix] = [$this->covers[$prefix][0] ?? $now, $now + self::COVER];
    }

    /** Forgets the drain of `$prefix`, with its accounts. */
    public function uncover(string $prefix): void
    {
        foreach ($this->keys($prefix) as $key) {
            $this->close($prefix, $key);
        }
        unset($this->covers[$prefix], $this->accounts[$prefix]);
    }

    /** Forgets all drains. */
    public function clear(): void
    {
        [$this->covers, $this->accounts, $this->used] = [[], [], 0];
    }

    /** Enters a counter that has expired at `$expiry` milliseconds. */
    public function enter(string $key, int $incarnation, int $value, int $expiry): void
    {
        foreach ($this->covers as $prefix => [$began, $ends]) {
            if ($expiry >= $ends) {
                $this->uncover((string)$prefix);
            } elseif ($expiry >= $began && str_starts_with($key, (string)$prefix)) {
                $this->add((string)$prefix, $key, $incarnation, $value);
            }
        }
    }

    /** @return list<string> the counters that have an account with the drain of `$prefix` */
    public function keys(string $prefix): array
    {
        return array_map(strval(...), array_keys($this->accounts[$prefix] ?? []));
    }

    /** @return array{int, int|float}|null the first expired incarnation, and the sum of all */
    public function account(string $prefix, string $key): ?array
    {
        return $this->accounts[$prefix][$key] ?? null;
    }

    /** Drops an account, because a batch has its amount. */
    public function close(string $prefix, string $key): void
    {
        if (isset($this->accounts[$prefix][$key])) {
            $this->used -= self::OVERHEAD + strlen($key);
            unset($this->accounts[$prefix][$key]);
        }
    }

    private function add(string $prefix, string $key, int $incarnation, int $value): void
    {
        $account = $this->account($prefix, $key);
        $more = $account === null ? self::OVERHEAD + strlen($key) : 0;
        if ($this->used + $more > $this->memory) {
            $this->metrics->count('ephpm_kv_lost_total{reason="memory_full"}');
            return;
        }
        [$first, $sum] = $account ?? [$incarnation, 0];
        $this->accounts[$prefix][$key] = [$first, $sum + $value];
        $this->used += $more;
    }
}
