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
     * The rate over a host's history. It is that of reads only if no cache has ever counted there.
     *
     * @param list<array<string, int|float>> $history
     */
    public static function over(array $history): self
    {
        $now = $history[count($history) - 1] ?? [];
        $of = self::between('cache', [], $now)->share() === null ? 'read' : 'cache';
        return self::between($of, count($history) > 1 ? $history[0] : [], $now);
    }

    /** @return array<string, string> this host's totals in words, by title; none for what has not happened */
    public static function totals(Facts $facts): array
    {
        $totals = [];
        foreach ([self::between('cache', [], $facts->info), self::between('read', [], $facts->info)] as $it) {
            if ($it->share() !== null) {
                $misses = number_format($it->misses) . ($it->misses === 1 ? ' miss' : ' misses');
                $totals[$it->title()] = "{$it->percent()} (" . counted($it->hits, 'hit') . ", $misses)";
            }
        }
        return $totals;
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
