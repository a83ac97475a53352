<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/**
 * The generic cell rate algorithm: what is owed drains by `limit` parts a millisecond; a hit adds as many as the window has
 * milliseconds, and there is room for `limit` hits.
 */
final class Gcra extends Rule
{
    public function decide(int $cost, bool $counts, ?array $held, int $left): Decision
    {
        $whole = $this->limit * $this->window;
        $owed = min($whole, $this->owed($held, $left));
        $room = (int)self::parts($whole - $owed, $this->window);
        if ($cost > 0 && $cost > $room) {
            $retry = $cost > $this->limit ? $this->window : $this->drainsIn($owed + $cost * $this->window - $whole);
            // Under another rule what is owed drains at another rate: from now on at this one's.
            $same = $held === null || [$held[0], $held[1]] === [$this->window, $this->limit];
            return new Decision(false, $room, $this->drainsIn($owed), $retry, ...($counts && !$same ? $this->memory($owed) : []));
        }
        if (!$counts || $cost === 0 || $cost < 0 && $owed == 0) {
            return new Decision(true, $room, $this->drainsIn($owed));
        }
        $owed = max(0, $owed + $cost * $this->window);
        $room = (int)self::parts($whole - $owed, $this->window);
        return new Decision(true, $room, $this->drainsIn($owed), 0, ...$this->memory($owed));
    }

    public function hitsAndAge(array $held, int $left): array
    {
        $hits = (int)self::parts($this->owed($held, $left) + $this->window - 1, $this->window);
        return [$hits, (int)self::parts($hits * $this->window, $this->limit) - $left];
    }

    public function continue(Rule $old, array $held, int $left): array
    {
        return $old instanceof self
            ? $this->memory(min($this->limit * $this->window, $this->owed($held, $left)))
            : parent::continue($old, $held, $left);
    }

    /** What is owed now. If another rule has counted it, it is as many hits. */
    private function owed(?array $held, int $left): int|float
    {
        [$window, $limit, $early] = $held ?? [$this->window, 0, 0];
        $owed = max(0, $left * $limit - $early);
        if ($window === $this->window) {
            return $owed;
        }
        // Whole hits first, so that the products stay integers.
        $hits = self::parts($owed, $window);
        return $hits * $this->window + self::parts(($owed - $hits * $window) * $this->window + $window - 1, $window);
    }

    private function drainsIn(int|float $owed): int
    {
        return (int)self::parts($owed + $this->limit - 1, $this->limit);
    }

    /** @return array{list<int>, int} */
    private function memory(int|float $owed): array
    {
        // Nothing can be remembered for no time at all.
        $left = max(1, $this->drainsIn($owed));
        return [[$this->window, $this->limit, (int)($left * $this->limit - $owed)], $left];
    }
}
