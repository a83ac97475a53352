<?php

// A scene of TurnsTest: turns.php WORKER WORKERS WAITER [LOOP]. Prints how often the busy workers passed the waiter.

declare(strict_types=1);

use Ephpm\Kv\Laravel;
use Ephpm\Kv\Symfony\LockStore;
use Ephpm\Kv\Tests\Loop;
use Symfony\Component\Lock\LockFactory;

require __DIR__ . '/autoload.php';
require __DIR__ . '/loops.php';

$cache = new Laravel\Repository(new Laravel\Store());
$locks = new LockFactory(new LockStore());
$under = static function (string $kind, Closure $work) use ($cache, $locks): void {
    $lock = $locks->createLock('k');
    $funnel = $cache->funnel('k');
    [$funnel->maxLocks, $funnel->timeout] = [2, 600];
    match ($kind) {
        'block' => $cache->lock('k')->block(600, $work),
        'get' => $cache->lock('k')->get($work) || usleep(1_000),
        'long key' => $cache->lock(str_repeat('k', 2_000))->block(600, $work),
        'long owner' => $cache->lock('k', 0, str_repeat('o', 300))->block(600, $work),
        'funnel' => $funnel->then($work),
        'read' => $lock->acquireRead(true) && $work(),
        'write' => $lock->acquire(true) && $work(),
    };
};

[, $worker, $workers, $waiter] = $argv;
$items = static fn(): int => (int) ephpm_kv_get('items');
ephpm_kv_set('runs', 'yes', 120);
for ($started = 0; $started < (int) $workers; $started++) {
    if (pcntl_fork() === 0) {
        while (ephpm_kv_exists('runs')) {
            $under($worker, static fn(): array => [ephpm_kv_incr('items'), usleep(30_000)]);
        }
        exit;
    }
}
pcntl_alarm(120);
// While the waiter waits for a processor, each place lets one worker pass in 30 ms. Those passes do not count.
$excused = static fn(): float
    => ($waiter === 'funnel' ? 2 : 1) * explode(' ', file_get_contents('/proc/self/schedstat'))[1] / 30e6;
$wait = static function () use ($under, $waiter, $items, $excused): void {
    for ($round = 0; $round < 5; $round++) {
        for ($last = $items(); $items() === $last;) {
            usleep(1_000);
        }
        [$earlier, $before] = [$excused(), $items()];
        $passed = static fn(): int => max(0, $items() - $before - (int) ($excused() - $earlier));
        $under($waiter, static fn(): int => print($passed() . ' '));
    }
};
isset($argv[4]) ? Loop::together($argv[4], $wait) : $wait();
ephpm_kv_del('runs');
