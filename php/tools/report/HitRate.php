<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** The hits and misses of lookups in caches, or of reads. */
final class HitRate
{
    /** @param 'cache'|'read' $of */
    private function __construct(public readonly string $of, public readonly int $hits, public readonly int $misses)
    {
    }

    /**
     * @param 'cache'|'read' $of
     * @param array<mixed> $from a sample of `hit_history`; empty for the start of the server
     * @param array<mixed> $to a later one, or ephpm_kv_info()
     */
    public static function between(string $of, array $from, array $to): self
    {
        $growth = static fn(string $field): int => max(0, (int) ($to[$field] ?? 0) - (int) ($from[$field] ?? 0));
        return new self($of, $growth("{$of}_hits"), $growth("{$of}_misses"));
    }

    /**
     * The rate since the start. It is that of reads only if no cache has counted: reads include a cache's helpers.
     *
     * @param array<mixed> $now a sample of `hit_history`, or ephpm_kv_info()
     */
    public static function until(array $now): self
    {
        $cache = self::between('cache', [], $now);
        return $cache->share() === null ? self::between('read', [], $now) : $cache;
    }

    /** @param list<array<string, int|float>> $history a host's `hit_history` */
    public static function over(array $history): self
    {
        $now = $history[count($history) - 1] ?? [];
        return self::between(self::until($now)->of, count($history) > 1 ? $history[0] : [], $now);
    }

    /** The percentage with both counts. */
    public function words(): string
    {
        $misses = number_format($this->misses) . ($this->misses === 1 ? ' miss' : ' misses');
        return "{$this->percent()} (" . counted($this->hits, 'hit') . ", $misses)";
    }

    public function title(): string
    {
        return ucfirst("$this->of hits");
    }

    /** From 0 to 1; null without a hit or a miss. */
    public function share(): ?float
    {
        $all = $this->hits + $this->misses;
        return $all === 0 ? null : (float) $this->hits / $all;
    }

    /** Empty without a hit or a miss. */
    public function percent(): string
    {
        $share = $this->share();
        return $share === null ? '' : sprintf('%.1F%%', 100 * $share);
    }
}
