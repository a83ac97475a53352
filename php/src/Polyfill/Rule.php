<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** So many hits in so long. The arithmetic is that of the extension (ratelimit.rs). */
abstract class Rule
{
    /** "allowance" differs from "fixed" only in a cluster. Rules of one class and window share their count. */
    public const POLICIES = ['fixed' => FixedWindow::class, 'sliding' => SlidingWindow::class, 'gcra' => Gcra::class, 'allowance' => FixedWindow::class];

    /** @param int $window in milliseconds */
    final public function __construct(public readonly string $policy, public readonly int $limit, public readonly int $window)
    {
    }

    public static function of(string $policy, int $limit, int|float $seconds): self
    {
        return new (self::POLICIES[$policy])($policy, $limit, max(1, (int)round($seconds * 1000)));
    }

    /**
     * @param int $cost how many hits this is worth. 0 is always allowed, less than 0 gives back what was counted
     * @param bool $counts whether it is counted, if it is allowed: otherwise it is only a question
     * @param list<int>|null $held what this policy remembers
     * @param int $left milliseconds until nothing of that counts any more
     */
    abstract public function decide(int $cost, bool $counts, ?array $held, int $left): Decision;

    /**
     * @param list<int> $held
     * @return array{int, int} the hits that count now, rounded up, and the milliseconds since the first of them if they came at once
     */
    abstract public function hitsAndAge(array $held, int $left): array;

    /**
     * @param list<int> $held the memory of another rule, which has hits
     * @return array{list<int>, int} this rule's memory of those hits, and its milliseconds
     */
    public function continue(self $old, array $held, int $left): array
    {
        $counted = $this->decide(min($this->limit, $old->hitsAndAge($held, $left)[0]), true, null, 0);
        return [$counted->memory, $counted->left];
    }

    /** Whole parts of an amount. Products of very large limits and windows are floats, and rounded. */
    protected static function parts(int|float $amount, int $of): int|float
    {
        return is_int($amount) ? intdiv($amount, $of) : floor($amount / $of);
    }
}
