<?php

declare(strict_types=1);

namespace Ephpm\Kv;

use Revolt\EventLoop;

/**
 * The code that runs now: a coroutine of Swoole or OpenSwoole, a fiber of Revolt (Amp, Workerman) or ReactPHP, or else the script.
 * Every wait of the library is here, so that it lets the other tasks of the process run.
 *
 * Another task may call the extension during a wait. So read `ephpm_kv_degraded()` before a wait, never after it.
 *
 * @internal
 */
final class Task
{
    /** The shortest timer of Swoole, and the longest pause between two looks at a key. In microseconds. */
    private const PAUSE_MIN = 1_000;
    private const PAUSE_MAX = 20_000;

    private static object $script;

    /** An object that stands for the task while it lives. Use it as the key of a WeakMap, for the state of a request. */
    public static function current(): object
    {
        $swoole = self::swoole();
        return self::fiber() ?? ($swoole ? $swoole::getContext() : null) ?? self::$script ??= new \stdClass();
    }

    /** Whether this is a command or a cron script. The workers of most long-running servers have the SAPI `cli` too. */
    public static function isCommand(): bool
    {
        // Laravel's own switch, for any other server.
        $inConsole = $_ENV['APP_RUNNING_IN_CONSOLE'] ?? $_SERVER['APP_RUNNING_IN_CONSOLE'] ?? null;
        $isServer = self::isOctane() || getenv('RR_MODE') === 'http' || class_exists(\Workerman\Worker::class, false)
            || self::swoole() !== null || self::fiber() !== null;
        return PHP_SAPI === 'cli' && ($inConsole === null ? !$isServer : filter_var($inConsole, FILTER_VALIDATE_BOOL));
    }

    /** Whether Laravel Octane has started this process. */
    public static function isOctane(): bool
    {
        return (bool)($_SERVER['LARAVEL_OCTANE'] ?? getenv('LARAVEL_OCTANE'));
    }

    /** Whether other tasks may wait for this process. */
    public static function isConcurrent(): bool
    {
        return self::swoole() !== null || \Fiber::getCurrent() !== null;
    }

    public static function sleep(int $microseconds): void
    {
        $swoole = self::swoole();
        $timer = max(self::PAUSE_MIN, $microseconds);
        match (true) {
            self::fiber() !== null => self::suspend($timer),
            // OpenSwoole's sleep() takes whole seconds.
            $swoole !== null && method_exists($swoole, 'usleep') => $swoole::usleep($timer),
            $swoole !== null && method_exists($swoole, 'sleep') => $swoole::sleep($timer / 1e6),
            default => usleep($microseconds),
        };
    }

    /** Waits until a key has another version. False: the time is over, or a signal has arrived. */
    public static function awaitChange(string $key, int $version, int $milliseconds): bool
    {
        if (!self::isConcurrent()) {
            return (bool)@ephpm_kv_wait($key, $version, $milliseconds);
        }
        // The extension's wait blocks the whole thread, and the key's writer may be one of its tasks.
        $until = hrtime(true) + $milliseconds * 1e6;
        for ($pause = self::PAUSE_MIN; !@ephpm_kv_wait($key, $version, 0); $pause = min(self::PAUSE_MAX, 2 * $pause)) {
            if (hrtime(true) >= $until) {
                return false;
            }
            self::sleep($pause);
        }
        return true;
    }

    /** @return class-string|null the class of the coroutine that runs */
    private static function swoole(): ?string
    {
        foreach ([\OpenSwoole\Coroutine::class, \Swoole\Coroutine::class] as $class) {
            if (class_exists($class, false) && $class::getCid() > 0) {
                return $class;
            }
        }
        return null;
    }

    /** The fiber that runs, if a known event loop would resume it. */
    private static function fiber(): ?\Fiber
    {
        $hasLoop = class_exists(EventLoop::class, false) || function_exists('React\Async\delay');
        return $hasLoop ? \Fiber::getCurrent() : null;
    }

    private static function suspend(int $microseconds): void
    {
        $timer = null;
        try {
            if (class_exists(EventLoop::class, false)) {
                $suspension = EventLoop::getSuspension();
                $timer = EventLoop::delay($microseconds / 1e6, static fn() => $suspension->resume());
                $suspension->suspend();
            } else {
                \React\Async\delay($microseconds / 1e6);
            }
        } catch (\FiberError) {
            // Before PHP 8.4 a destructor cannot suspend, and Symfony releases a lock in one.
            $timer === null || EventLoop::cancel($timer);
            usleep($microseconds);
        }
    }
}
