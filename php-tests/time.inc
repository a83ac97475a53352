<?php

// Keeps the speed of the machine out of a test's output.

define("BEGUN", hrtime(true));

/** The seconds since the test began. They include a margin for the store's coarse clock. */
function elapsed(): float
{
    return (hrtime(true) - BEGUN) / 1e9 + 0.02;
}

/** Returns true when the condition holds. After 50 seconds it ends the test. */
function wait_until(callable $holds): bool
{
    for ($deadline = elapsed() + 50; !$holds(); usleep(5000)) {
        elapsed() < $deadline || exit("waited in vain\n");
    }
    return true;
}

/** Repeats a scene until a run takes less than `$seconds`, and returns its result. The scene gets the run's number. */
function within(float $seconds, callable $scene): mixed
{
    wait_until(function () use ($seconds, $scene, &$run, &$result): bool {
        $begun = elapsed();
        $result = $scene(++$run);
        return elapsed() - $begun < $seconds - 0.02;
    });
    return $result;
}

/** The key's TTL. If this test can have set it to `$set` seconds, it is the TTL right after that write. */
function ttl(string $key, int|float $set): int
{
    $left = ephpm_kv_ttl($key);
    return $left !== -1 && $left <= ceil($set) && max(0, $left) >= $set - elapsed() ? (int) ceil($set) : $left;
}

/** Repeats a call while the store refuses it, because another process is stalled inside a write. */
function patiently(callable $call): mixed
{
    set_error_handler(function (int $level, string $message) use (&$isBusy): bool {
        return $isBusy = str_contains($message, "the store is busy");
    });
    wait_until(function () use ($call, &$isBusy, &$result): bool {
        $isBusy = false;
        $result = $call();
        return !$isBusy;
    });
    restore_error_handler();
    return $result;
}
