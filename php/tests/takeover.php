<?php
// Laravel's locks while their keys have no owner, on a clock that only sleeps move. Prints each result with its seconds.

declare(strict_types=1);

namespace Ephpm\Kv {
    function hrtime(): int
    {
        return $GLOBALS['now'];
    }

    function usleep(int $microseconds): void
    {
        $GLOBALS['now'] += 1000 * $microseconds;
    }

    function ephpm_kv_degraded(): bool
    {
        return $GLOBALS['now'] < $GLOBALS['takeover'];
    }

    function ephpm_kv_setnx(mixed ...$arguments): bool
    {
        return !ephpm_kv_degraded() && \ephpm_kv_setnx(...$arguments);
    }

    function ephpm_kv_lock(mixed ...$arguments): string|false
    {
        return ephpm_kv_degraded() ? false : \ephpm_kv_lock(...$arguments);
    }

    function ephpm_kv_extend_lock(mixed ...$arguments): bool
    {
        return ephpm_kv_degraded() ? false : \ephpm_kv_extend_lock(...$arguments);
    }

    function ephpm_kv_unlock(mixed ...$arguments): bool
    {
        return ephpm_kv_degraded() ? false : \ephpm_kv_unlock(...$arguments);
    }
}

namespace Ephpm\Kv\Laravel {
    require __DIR__ . '/autoload.php';

    function after(int $seconds, \Closure $call): array
    {
        $begun = $GLOBALS['now'];
        $GLOBALS['takeover'] = $begun + $seconds * 1_000_000_000;
        return [$call(), ($GLOBALS['now'] - $begun) / 1_000_000_000];
    }

    [$now, $store] = [0, new Store(uniqid())];
    $lock = $store->lock('job');
    $said = [
        'get' => after(2, $lock->get(...)),
        'held by another' => after(0, $store->lock('job')->get(...)),
        'refresh' => after(2, $lock->refresh(...)),
        'release by another' => after(2, $store->lock('job')->release(...)),
        'release' => after(2, $lock->release(...)),
        'add' => after(2, fn() => $store->add('task', 1, 60)),
        'no quorum' => after(99, $lock->get(...)),
        'still none' => after(99, $lock->get(...)),
    ];
    $now += 60_000_000_000;
    echo json_encode($said + ['later' => after(2, $lock->get(...))]);
}
