<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Windows follow each other; of the one before, the part counts that a window ending now would still cover. */
final class SlidingWindow extends Rule
{
    public function decide(int $cost, bool $counts, ?array $held, int $left): Decision
    {
        [$current, $previous, $elapsed] = $this->now($held, $left);
        $room = $this->room($current, $previous, $elapsed);
        $reset = $this->goneIn($current, $previous, $elapsed);
        if ($cost > 0 && $cost > $room) {
            $never = $cost > $this->limit;
            $retry = $never ? $this->window : $this->fitsIn($this->limit - $cost, $current, $previous, $elapsed);
            return new Decision(false, $room, $reset, $retry);
        }
        if (!$counts || $cost === 0 || $cost < 0 && $current + $previous === 0) {
            return new Decision(true, $room, $reset);
        }
        $back = max(0, -$cost);
        $previous -= min($previous, max(0, $back - $current));
        $current = max(0, $current - $back) + max(0, $cost);
        return new Decision(
            true,
            $this->room($current, $previous, $elapsed),
            $this->goneIn($current, $previous, $elapsed),
            memory: [$current, $previous],
            left: 2 * $this->window - $elapsed,
        );
    }

    public function hitsAndAge(array $held, int $left): array
    {
        return [$this->used(...$this->now($held, $left)), 2 * $this->window - $left];
    }

    /** @return array{int, int, int} hits in this window and in the one before, and the time since this one began */
    private function now(?array $held, int $left): array
    {
        $elapsed = 2 * $this->window - $left;
        return match (true) {
            $held === null => [0, 0, 0],
            $elapsed < $this->window => [...$held, $elapsed],
            default => [0, $held[0], $elapsed - $this->window],
        };
    }

    private function used(int $current, int $previous, int $elapsed): int
    {
        return $current + (int)self::parts($previous * ($this->window - $elapsed) + $this->window - 1, $this->window);
    }

    private function room(int $current, int $previous, int $elapsed): int
    {
        return max(0, $this->limit - $this->used($current, $previous, $elapsed));
    }

    private function goneIn(int $current, int $previous, int $elapsed): int
    {
        return match (true) {
            $current > 0 => 2 * $this->window - $elapsed,
            $previous > 0 => $this->window - $elapsed,
            default => 0,
        };
    }

    /** Until no more than so many hits are used. */
    private function fitsIn(int $most, int $current, int $previous, int $elapsed): int
    {
        // When no more than $most of $count hits are covered: since the beginning of the window after theirs.
        $when = fn(int $count, int $most): int
            => $this->window - (int)min($this->window, self::parts($most * $this->window, max(1, $count)));
        return $most < $current
            ? $this->window - $elapsed + $when($current, $most)
            : max(0, $when($previous, $most - $current) - $elapsed);
    }
}
