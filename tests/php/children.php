<?php
// Children of worker.php that run beside its commands. Their warnings go to the host's log.

declare(strict_types=1);

/** Forks a child that runs `$work`, and returns its id. */
function spawn(callable $work): int
{
    $pid = pcntl_fork();
    if ($pid === 0) {
        set_error_handler(null);
        pcntl_alarm(120);
        mt_srand();
        try {
            $work();
        } catch (Throwable $error) {
            fwrite(STDERR, "Fatal error: $error\n");
        }
        exit(0);
    }
    return $pid;
}

/** The same for a child that the command `wait` waits for. */
function in_background(callable $work): void
{
    $GLOBALS['children'][] = spawn($work);
}
