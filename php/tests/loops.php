<?php
// Doubles of the event loops that Task knows, over one scheduler of fibers. A loop that PHP already has stays.

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

final class Loop
{
    /** @var array<int, array{float, \Closure}> */
    private static array $timers = [];

    public static function delay(float $seconds, \Closure $callback): string
    {
        self::$timers[] = [microtime(true) + $seconds, $callback];
        return (string)array_key_last(self::$timers);
    }

    public static function cancel(string $timer): void
    {
        unset(self::$timers[$timer]);
    }

    public static function queue(\Closure $task): void
    {
        self::delay(0, $task);
    }

    public static function run(): void
    {
        for (; self::$timers; usleep(200)) {
            foreach (array_filter(self::$timers, static fn(array $timer): bool => $timer[0] <= microtime(true)) as $id => [, $callback]) {
                unset(self::$timers[$id]);
                (new \Fiber($callback))->start();
            }
        }
    }

    public static function getSuspension(): object
    {
        return new class (\Fiber::getCurrent()) {
            public function __construct(private readonly \Fiber $fiber)
            {
            }

            public function suspend(): void
            {
                \Fiber::suspend();
            }

            public function resume(): void
            {
                $this->fiber->resume();
            }
        };
    }

    public static function sleep(float $seconds): void
    {
        $timer = self::delay($seconds, \Fiber::getCurrent()->resume(...));
        try {
            \Fiber::suspend();
        } catch (\FiberError) {
            // Unlike a fiber, a coroutine can sleep in a destructor.
            self::cancel($timer);
            usleep((int)($seconds * 1e6));
        }
    }

    public static function getCid(): int
    {
        return \Fiber::getCurrent() ? spl_object_id(\Fiber::getCurrent()) : -1;
    }

    public static function getContext(): object
    {
        return \Fiber::getCurrent();
    }

    /** Runs tasks at the same time in the loop of this name. Each gets a function that sleeps for so many seconds. */
    public static function together(string $name, \Closure ...$tasks): void
    {
        if (extension_loaded('swoole')) {
            array_map(static fn(\Closure $task) => \Swoole\Coroutine::create($task, \Swoole\Coroutine::sleep(...)), $tasks);
            \Swoole\Event::wait();
            return;
        }
        $class = ['swoole' => \Swoole\Coroutine::class, 'revolt' => \Revolt\EventLoop::class][$name];
        class_exists($class) || class_alias(self::class, $class);
        $sleep = static function (float $seconds) use ($class): void {
            $suspension = $class::getSuspension();
            $class::delay($seconds, static fn() => $suspension->resume());
            $suspension->suspend();
        };
        array_map(static fn(\Closure $task) => $class::queue(static fn() => $task($sleep)), $tasks);
        $class::run();
    }
}
