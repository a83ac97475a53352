<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * A finally block that also runs after exit() and a fatal error. A worker outlives both, and would keep its locks.
 *
 * @internal
 */
final class Cleanup
{
    /** @var array<int, array{\Closure, int|false}>|null each with the id of its process */
    private static ?array $pending = null;

    /** Returns the result of `$work`. */
    public static function after(callable $work, \Closure $cleanup): mixed
    {
        self::$pending ?? register_shutdown_function(self::runPending(...));
        self::$pending[] = [$cleanup, getmypid()];
        $number = array_key_last(self::$pending);
        try {
            return $work();
        } finally {
            unset(self::$pending[$number]);
            $cleanup();
        }
    }

    private static function runPending(): void
    {
        foreach (array_reverse(self::$pending ?? []) as [$cleanup, $pid]) {
            // A forked child does not hold the locks of its parent.
            $pid === getmypid() && $cleanup();
        }
    }
}
