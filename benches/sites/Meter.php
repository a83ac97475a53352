<?php

declare(strict_types=1);

namespace Bench\Sites;

use Closure;

/** Runs inside a request. It adds up the time in the store, and appends the figures that Response reads. */
final class Meter
{
    private static int $nanoseconds = 0;
    private static int $depth = 0;

    /** @param Closure(): int $queries */
    public static function begin(Closure $queries): void
    {
        ini_set('log_errors', '1');
        ini_set('error_log', (string) getenv('SITE_FOLDER') . '/log');
        // The second registration puts it behind the framework's shutdown functions.
        register_shutdown_function(register_shutdown_function(...), static function () use ($queries): void {
            echo "\0", self::$nanoseconds, "\0", $queries();
        });
    }

    public static function enter(): void
    {
        if (self::$depth++ === 0) {
            self::$nanoseconds -= (int) \hrtime(true);
        }
    }

    public static function leave(): void
    {
        if (--self::$depth === 0) {
            self::$nanoseconds += (int) \hrtime(true);
        }
    }

    /**
     * @template T
     * @param Closure(): T $call
     * @return T
     */
    public static function inStore(Closure $call): mixed
    {
        self::enter();
        $result = $call();
        self::leave();
        return $result;
    }

    /** Wraps the application's callback, so that its time does not count for the store that calls it. */
    public static function excluded(Closure $callback): Closure
    {
        return static function (mixed ...$arguments) use ($callback): mixed {
            self::leave();
            $result = $callback(...$arguments);
            self::enter();
            return $result;
        };
    }
}
