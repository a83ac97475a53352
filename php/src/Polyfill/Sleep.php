<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/**
 * Sleeps as the extension does (src/bridge/calls/sleep.rs): a handled signal ends the sleep.
 * The handler of SIGCHLD runs within it.
 */
final class Sleep
{
    private const CHILD_POLL_NS = 50_000_000;

    /** False if a signal has ended it. It may return early, because a handler may have changed a key. */
    public static function nanoseconds(int $time): bool
    {
        /** @var mixed $handler */
        $handler = function_exists('pcntl_signal_dispatch') ? pcntl_signal_get_handler(SIGCHLD) : 0;
        $handlesChildren = !is_int($handler);
        $hasSlept = self::withoutChildren($handlesChildren ? min($time, self::CHILD_POLL_NS) : $time);
        if ($hasSlept && $handlesChildren) {
            pcntl_signal_dispatch();
        }
        return $hasSlept;
    }

    private static function withoutChildren(int $time): bool
    {
        $before = [];
        $isBlocked = function_exists('pcntl_sigprocmask') && pcntl_sigprocmask(SIG_BLOCK, [SIGCHLD], $before);
        try {
            // @mago-expect analysis:possibly-invalid-argument(2) -- PHP accepts 0, but Mago's stub does not
            return time_nanosleep(intdiv($time, 1_000_000_000), $time % 1_000_000_000) === true;
        } finally {
            if ($isBlocked && !in_array(SIGCHLD, $before, true)) {
                pcntl_sigprocmask(SIG_UNBLOCK, [SIGCHLD], $before);
            }
        }
    }
}
