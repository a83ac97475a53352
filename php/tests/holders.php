<?php
// A scene of HoldersTest: holders.php HOLDER WAITER END. The alarm comes before any TTL ends, and before Laravel would poll again.

declare(strict_types=1);

use Ephpm\Kv\Laravel;
use Ephpm\Kv\Symfony;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Semaphore\SemaphoreFactory;

require __DIR__ . '/autoload.php';

function under(string $kind, Closure $work): void
{
    $cache = new Laravel\Repository(new Laravel\Store());
    $lock = (new LockFactory(new Symfony\LockStore(endsWithProcess: true)))->createLock('k');
    $semaphore = (new SemaphoreFactory(new Symfony\SemaphoreStore(endsWithProcess: true)))->createSemaphore('k', 3, 2);
    $funnel = $cache->funnel('k');
    [$funnel->maxLocks, $funnel->timeout, $funnel->sleep] = [1, 60, 60_000];
    while ($kind === 'semaphore' && !$semaphore->acquire()) {
        usleep(5_000);
    }
    match ($kind) {
        'block' => $cache->lock('k')->betweenBlockedAttemptsSleepFor(60_000)->block(60, $work),
        'funnel' => $funnel->then($work),
        'read' => $lock->acquireRead(true) && $work(),
        'write' => $lock->acquire(true) && $work(),
        'promote' => $lock->acquireRead(true) && $lock->acquire(true) && $work(),
        'semaphore' => $work(),
    };
}

function await(string $key): void
{
    while (!ephpm_kv_exists($key)) {
        usleep(1_000);
    }
}

[, $holder, $waiter, $end] = $argv;
ephpm_kv_incr('shared with the child');
pcntl_signal(SIGCHLD, SIG_IGN);
$isHolder = pcntl_fork() === 0;
pcntl_alarm(50);
if ($isHolder) {
    under($holder, static function () use ($end): void {
        // The process outlives its script, as a worker does.
        register_shutdown_function(await(...), 'done');
        ephpm_kv_incr('held');
        // By then the waiter has the turn.
        usleep(250_000);
        echo 'holder ends, ';
        $end === 'kill' && exec('kill -9 ' . getmypid());
        $end === 'exit' && exit;
    });
} else {
    await('held');
    under($waiter, static fn() => print 'waiter begins');
    ephpm_kv_incr('done');
}
