<?php
// A server like Swoole and Workerman: one script listens on the Unix socket $argv[1], and forks the workers.
// A request is a line with a PHP expression, and its answer is the value as JSON. A worker ends after 50 requests.
// SIGUSR1 stops all workers, and then starts new ones. SIGTERM stops the server. $argv[2] runs before it listens.

declare(strict_types=1);

const WORKERS = 3;
const REQUESTS_MAX = 50;

/** @param resource $listener @param resource $stop becomes readable when the worker must end */
function work($listener, $stop): never
{
    for ($served = 0; $served < REQUESTS_MAX;) {
        [$readable, $none] = [[$listener, $stop], null];
        stream_select($readable, $none, $none, null);
        if (in_array($stop, $readable, true)) {
            break;
        }
        if ($client = @stream_socket_accept($listener, 0)) {
            ($code = fgets($client)) && fwrite($client, json_encode(eval("return $code;")));
            fclose($client);
            $served++;
        }
    }
    // Workerman's workers exit as scripts do. Swoole's skip PHP's shutdown.
    getmypid() % 2 === 0 && posix_kill(getmypid(), SIGKILL);
    exit(0);
}

eval($argv[2] ?? '');
pcntl_sigprocmask(SIG_BLOCK, [SIGUSR1, SIGTERM, SIGCHLD]);
$listener = stream_socket_server("unix://$argv[1]");
stream_set_blocking($listener, false);
do {
    [$stop, $running] = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
    $workers = 0;
    do {
        for (; pcntl_wait($status, WNOHANG) > 0; $workers--);
        for (; $workers < WORKERS; $workers++) {
            if (pcntl_fork() === 0) {
                fclose($running);
                work($listener, $stop);
            }
        }
    } while (($signal = pcntl_sigwaitinfo([SIGUSR1, SIGTERM, SIGCHLD])) === SIGCHLD);
    fclose($running);
    while (pcntl_wait($status) > 0);
} while ($signal === SIGUSR1);
