<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Lets one process of the cluster compute a value, while the others wait.
 *
 * @internal
 */
final class Once
{
    /** How long a lock lasts and others wait, in seconds. */
    private const SECONDS = 10;
    /** A second process takes the lock if the first one fails. After that all compute, or they would queue for a value that cannot be stored. */
    private const ROUNDS = 2;

    /** @var array<string, true> the locks of this request */
    private static array $held = [];

    /**
     * Calls `$load` under the lock of `$key`, or after the holder has finished. Without an owner of the lock it calls it at once.
     *
     * @param \Closure(): mixed $load reads the key at its owner; computes and stores it if that is still needed
     * @param (\Closure(): mixed)|null $old gives the result if another process has the lock, in place of a wait
     */
    public static function run(string $key, \Closure $load, ?\Closure $old = null): mixed
    {
        [$lock, $until] = [Extension::key("computing:$key"), hrtime(true) + self::SECONDS * 1_000_000_000];
        $rounds = isset(self::$held[$lock]) || !function_exists('ephpm_kv_wait') ? 0 : self::ROUNDS;
        while ($rounds > 0 && hrtime(true) < $until) {
            $token = ephpm_kv_lock_token();
            if (@ephpm_kv_setnx($lock, $token, self::SECONDS)) {
                self::$held[$lock] = true;
                // exit() skips a finally block, but it runs destructors.
                $guard = new self($lock, $token, getmypid());
                return $load();
            }
            if (ephpm_kv_degraded()) {
                break;
            }
            if ($old !== null) {
                return $old();
            }
            $holder = @ephpm_kv_wait($lock, 0, 0);
            // The wait is short, because only a setnx notices a dead holder on a host without a cluster.
            if (!isset($holder['value']) || @ephpm_kv_wait($lock, $holder['version'], 250)) {
                $rounds = Extension::fresh($key) === null ? $rounds - 1 : 0;
            }
        }
        return $load();
    }

    private function __construct(private readonly string $lock, private readonly string $token, private readonly int $pid)
    {
    }

    public function __destruct()
    {
        // A forked child has a copy of the guard, but not the lock.
        if ($this->pid === getmypid()) {
            unset(self::$held[$this->lock]);
            @ephpm_kv_cas($this->lock, $this->token, null);
        }
    }
}
