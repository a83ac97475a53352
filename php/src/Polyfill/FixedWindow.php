<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** A window begins with the first hit and has room for the limit. */
final class FixedWindow extends Rule
{
    public function decide(int $cost, bool $counts, ?array $held, int $left): Decision
    {
        [$count] = $held ?? [0];
        $room = max(0, $this->limit - $count);
        if ($cost > 0 && $cost > $room) {
            return new Decision(false, $room, $left, $cost > $this->limit ? $this->window : $left);
        }
        $after = $counts ? max(0, $count + $cost) : $count;
        if ($after === $count) {
            return new Decision(true, $room, $left);
        }
        $left = $held === null ? $this->window : $left;
        return new Decision(true, max(0, $this->limit - $after), $left, memory: [$after], left: $left);
    }

    public function hitsAndAge(array $held, int $left): array
    {
        return [$held[0], $this->window - $left];
    }

    /** A longer window keeps its start. A shorter one ends within its own length. */
    public function continue(Rule $old, array $held, int $left): array
    {
        return $old instanceof self
            ? [$held, min($this->window, $left + max(0, $this->window - $old->window))]
            : parent::continue($old, $held, $left);
    }
}
