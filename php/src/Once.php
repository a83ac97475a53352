<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Lets one task of the cluster compute a value, while the others wait.
 *
 * @internal
 */
final class Once
{
    /** How long a lock lasts and others wait, in seconds. */
    private const SECONDS = 10;
    /** A second process takes the lock if the first one fails. After that all compute, or they would queue for a value that cannot be stored. */
    private const ROUNDS = 2;

    /** @var array<string, array{string, int, object}>|null the locks of this process by token: key, process id and task */
    private static ?array $held = null;

    /**
     * Calls `$load` under the lock of `$key`, or after the holder has finished. Without an owner of the lock it calls it at once.
     *
     * @param \Closure(): mixed $load reads the key at its owner; computes and stores it if that is still needed
     * @param (\Closure(): mixed)|null $old gives the result if another process has the lock, in place of a wait
     */
    public static function run(string $key, \Closure $load, ?\Closure $old = null): mixed
    {
        [$lock, $until] = [Extension::key("computing:$key"), hrtime(true) + self::SECONDS * 1_000_000_000];
        // A task must not wait for itself. It does wait for the other tasks of its process.
        $isOwn = static fn(array $held): bool => $held[0] === $lock && $held[2] === Task::current();
        $rounds = array_filter(self::$held ?? [], $isOwn) || !function_exists('ephpm_kv_wait') ? 0 : self::ROUNDS;
        while ($rounds > 0 && hrtime(true) < $until) {
            $token = ephpm_kv_lock_token();
            // Under a marker, `$load` would read copies, and what it computes from an old one would stay.
            if (@ephpm_kv_setnx($lock, $token, self::SECONDS, ...Extension::kind('lock'))) {
                // exit() and a fatal error skip a finally block, and a worker outlives both.
                self::$held ?? register_shutdown_function(static fn() => array_map(self::release(...), array_keys(self::$held)));
                self::$held[$token] = [$lock, getmypid(), Task::current()];
                Locks::note($lock, self::SECONDS);
                try {
                    return $load();
                } finally {
                    self::release($token);
                }
            }
            if (ephpm_kv_degraded()) {
                break;
            }
            if ($old !== null) {
                return $old();
            }
            $holder = @ephpm_kv_wait($lock, 0, 0);
            // The wait is short, because only a setnx notices a dead holder on a host without a cluster.
            if (!isset($holder['value']) || Task::awaitChange($lock, $holder['version'], 250)) {
                $rounds = Extension::fresh($key) === null ? $rounds - 1 : 0;
            }
        }
        return $load();
    }

    private static function release(string $token): void
    {
        [$lock, $pid] = self::$held[$token] ?? ['', null];
        unset(self::$held[$token]);
        // A forked child does not hold the locks of its parent.
        $pid === getmypid() && Locks::releaseAsync($lock, $token);
    }
}
