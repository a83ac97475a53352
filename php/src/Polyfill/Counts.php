<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** The counts of one key: one for each policy and window. The rules are those of the extension (ratelimit/several.rs). */
final class Counts
{
    /** Most counts of one key. The least recently changed one gives way. */
    private const COUNTS_MAX = 8;
    /** A key's only hit is taken for the current request for so many milliseconds. */
    private const SAME_REQUEST = 1000;

    /** @var array<string, array{Rule, list<int>, int}> each with the milliseconds that it has left, the most recently changed first */
    private array $counts = [];

    public function __construct(private readonly Store $limits, private readonly string $key)
    {
        [$stored, $left] = $limits->recall($key) ?? [[], 0];
        foreach ($stored as $name => [$rule, $memory, $endsEarlier]) {
            $this->counts[$name] = [$rule, $memory, max(0, $left - $endsEarlier)];
        }
    }

    /** Decides a hit, and stores what has changed. */
    public function decide(Rule $rule, int $cost, bool $counts): Decision
    {
        $name = $rule::class . " $rule->window";
        $carried = isset($this->counts[$name]) ? null : $this->carriedTo($rule, $counts ? $cost : 0);
        [, $memory, $left] = $this->counts[$name] ?? $carried ?? [$rule, null, 0];
        $decision = $rule->decide($cost, $counts, $left === 0 ? null : $memory, $left);
        if ($decision->memory !== null) {
            $this->store([$name => [$rule, $decision->memory, $decision->left]] + $this->counts);
        } elseif ($carried !== null && !$decision->allowed) {
            // The carried hits must age, although nothing is counted.
            $this->store([$name => $carried] + $this->counts);
        }
        return $decision;
    }

    /** Gives a rule its count, and counts nothing. */
    public function add(Rule $rule): void
    {
        $name = $rule::class . " $rule->window";
        isset($this->counts[$name]) || $this->store([$name => $this->carriedTo($rule, 0) ?? [$rule, [], 0]] + $this->counts, self::SAME_REQUEST);
    }

    /** @return array{Rule, list<int>, int}|null how a rule that is new to the key continues the count with the most similar window */
    private function carriedTo(Rule $rule, int $cost): ?array
    {
        // A full list may have dropped this very rule, so it errs on the strict side.
        [$isFull, $best, $carried] = [count($this->counts) === self::COUNTS_MAX, null, null];
        foreach ($this->counts as [$old, $memory, $left]) {
            [$hits, $age] = $left === 0 ? [0, 0] : $old->hitsAndAge($memory, $left);
            $rank = [$isFull ? 0 : intdiv(max($old->window, $rule->window) << 20, min($old->window, $rule->window)), -$hits];
            if ($best === null || $rank < $best) {
                $isSameRequest = !$isFull && $hits === $cost && $age < self::SAME_REQUEST;
                [$best, $carried] = [$rank, $hits === 0 || $isSameRequest ? null : [$rule, ...$rule->continue($old, $memory, $left)]];
            }
        }
        return $carried;
    }

    /** @param non-empty-array<string, array{Rule, list<int>, int}> $counts */
    private function store(array $counts, int $least = 1): void
    {
        $counts = array_slice($counts, 0, self::COUNTS_MAX);
        $left = max($least, ...array_column($counts, 2));
        $this->limits->remember($this->key, array_map(static fn(array $count): array => [$count[0], $count[1], $left - $count[2]], $counts), $left);
    }
}
