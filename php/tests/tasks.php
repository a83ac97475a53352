<?php
// Requests that run as tasks of one process, in the loop that the first argument names. Prints what each scene has seen.

declare(strict_types=1);

namespace Ephpm\Kv {
    /** While `$GLOBALS['outage']` is set, keys have no owner. */
    function ephpm_kv_degraded(): bool
    {
        return isset($GLOBALS['outage']);
    }

    function ephpm_kv_unlock(string $key, string $token): bool
    {
        return !ephpm_kv_degraded() && \ephpm_kv_unlock($key, $token);
    }
}

namespace Ephpm\Kv\Symfony {
    function ephpm_kv_degraded(): bool
    {
        return isset($GLOBALS['outage']);
    }

    function ephpm_kv_cas(mixed ...$arguments): bool
    {
        return !ephpm_kv_degraded() && \ephpm_kv_cas(...$arguments);
    }
}

namespace Ephpm\Kv\Tests {
    use Closure;
    use Ephpm\Kv\Laravel;
    use Ephpm\Kv\SimpleCache;
    use Ephpm\Kv\Symfony;
    use Ephpm\Kv\Task;
    use Illuminate\Contracts\Cache\LockTimeoutException;
    use Symfony\Component\Lock\LockFactory;

    require __DIR__ . '/autoload.php';
    require __DIR__ . '/loops.php';

    /** Each task gets a function that sleeps, and one that notes an event. Returns the events. */
    function scene(Closure ...$tasks): string
    {
        $events = [];
        $note = static function (mixed $event) use (&$events): void {
            $events[] = is_string($event) ? $event : json_encode($event);
        };
        Loop::together($GLOBALS['argv'][1], ...array_map(static fn(Closure $task) => static fn(Closure $sleep) => $task($sleep, $note), $tasks));
        return implode(' ', $events);
    }

    [$locks, $store, $cache] = [new LockFactory(new Symfony\LockStore()), new Laravel\Store(), new SimpleCache()];
    $repository = new Laravel\Repository($store);
    $work = static fn(Closure $sleep, Closure $note): Closure => static function () use ($sleep, $note): int {
        [$note('begin'), $sleep(0.02), $note('end')];
        return 7;
    };
    $thrice = static fn(Closure $task): string => scene($task, $task, $task);

    $seen['Symfony lock'] = $thrice(static function (Closure $sleep, Closure $note) use ($locks, $work): void {
        ($lock = $locks->createLock('cart', 600))->acquire(true);
        $work($sleep, $note)();
        $lock->isAcquired() || $note('lost');
        $lock->release();
    });
    $seen['Laravel lock'] = $thrice(static fn(Closure $sleep, Closure $note) => $store->lock('cart', 600)
        ->betweenBlockedAttemptsSleepFor(5)->block(600, $work($sleep, $note)));
    $mode = static fn(string $acquire): Closure => static function (Closure $sleep, Closure $note) use ($locks, $work, $acquire): void {
        ($lock = $locks->createLock('catalog', 600))->$acquire(true);
        [$work($sleep, $note)(), $lock->release()];
    };
    $seen['readers first'] = scene($mode('acquireRead'), $mode('acquireRead'), $mode('acquire'));
    $seen['writer first'] = scene($mode('acquire'), $mode('acquireRead'));
    $seen['funnel'] = $thrice(static function (Closure $sleep, Closure $note) use ($repository, $work): void {
        $funnel = $repository->funnel('export');
        [$funnel->maxLocks, $funnel->timeout] = [1, 600];
        $funnel->then($work($sleep, $note));
    });
    $seen['Laravel timeout'] = scene(static function (Closure $sleep, Closure $note) use ($store): void {
        try {
            $note($store->lock('held', 600)->block(0));
            $store->lock('held', 600)->betweenBlockedAttemptsSleepFor(5)->block(0.02);
        } catch (LockTimeoutException) {
            $note('timeout');
        }
    });
    $seen['remember'] = $thrice(static fn(Closure $sleep, Closure $note) => $note($cache->remember('a', 60, $work($sleep, $note))));
    $seen['Laravel remember'] = $thrice(static fn(Closure $sleep, Closure $note) => $note($repository->remember('a', 60, $work($sleep, $note))));
    $inner = static fn(): int => $cache->remember('b', 60, static fn(): int => 7);
    $seen['recursion'] = scene(static fn(Closure $sleep, Closure $note) => $note($cache->remember('b', 60, $inner)));

    $takeover = static function (Closure $sleep, Closure $note): void {
        $sleep(0.02);
        $note('takeover');
        unset($GLOBALS['outage']);
    };
    $release = static fn(object $lock): Closure => static function (Closure $sleep, Closure $note) use ($lock): void {
        $lock->acquire();
        $GLOBALS['outage'] = true;
        $lock->release();
        $note('released');
    };
    $seen['Symfony release'] = scene($release($locks->createLock('job')), $takeover);
    $seen['Laravel release'] = scene($release($store->lock('job')), $takeover);
    $seen['reservation'] = scene(static function (Closure $sleep, Closure $note): void {
        ($limiter = new Symfony\Limiter('api', 1, 600))->consume();
        $GLOBALS['outage'] = true;
        $limiter->reserve();
        $note('reserved');
    }, $takeover);

    $seen['destructor'] = scene(static function (Closure $sleep, Closure $note): void {
        new class {
            public function __destruct()
            {
                Task::sleep(1_000);
            }
        };
        $sleep(0.01);
        $note('goes on');
    });

    // An operator ends a session while its request runs, and another request reads its own session meanwhile.
    $sessions = new Laravel\SessionHandler('shop', 60, static fn(): int => 42);
    $sessions->write('anne', 'data');
    $seen['session'] = scene(static function (Closure $sleep, Closure $note) use ($sessions): void {
        $sessions->read('anne');
        $sleep(0.01);
        $sessions->destroy('anne');
        $note($sessions->write('anne', 'data'));
    }, static fn() => $sessions->read('bob'));

    echo json_encode($seen);
}
