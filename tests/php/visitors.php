<?php
// Visitors with real PHP sessions. A visitor's requests follow each other, each on another host than the one before.
//
// All hosts share one file for each visitor. It stands for the browser: the session id, the last request and its host,
// and the earliest time of the next request.

declare(strict_types=1);

const VISITORS = 8;

/** If a request has its session open for this long, the visitor reloads the page. Nanoseconds. */
const RELOAD_AFTER = 300_000_000;

/** Replaces a visitor's file in one write, because the process may be killed. */
function write_browser($file, string $id, string $request, string $host, int $next): void
{
    rewind($file);
    fwrite($file, str_pad("$id,$request,$host,$next", 200));
}

/** Session id, last request, its host, earliest time of the next request. */
function read_browser($file): array
{
    rewind($file);
    return explode(',', rtrim(fread($file, 200))) + ['', '', '', '0'];
}

/**
 * One request, if the visitor is due. It logs two lines, unbuffered. Times are hrtime.
 *
 *   O, visitor, request, start, end of session_start(), outcome, request whose write it read, writes so far, degraded,
 *      owner, warnings
 *   C, end of session_write_close(), degraded, warnings
 */
function visit($browser, int $visitor, string $request, string $host, $log): void
{
    if (!flock($browser, LOCK_EX | LOCK_NB)) {
        return;
    }
    [$id, , $last_host, $next] = read_browser($browser);
    // If no other host takes the visitor, the same host does.
    if (hrtime(true) < (int)$next + ($last_host === $host ? RELOAD_AFTER : 0)) {
        return;
    }
    $warnings = '';
    set_error_handler(static function (int $level, string $message) use (&$warnings): bool {
        $warnings .= rawurlencode("$message; ");
        return true;
    });
    $_SESSION = [];
    session_id($id);
    $start = hrtime(true);
    $started = session_start();
    $opened = hrtime(true);
    $degraded = (int)ephpm_kv_degraded();
    $outcome = match (true) {
        !$started => 'failed',
        $id === '' => 'login',
        session_id() === $id && ($_SESSION['visitor'] ?? null) === $visitor => 'known',
        default => 'out',
    };
    [$read, $writes] = [$_SESSION['request'] ?? '', $_SESSION['writes'] ?? 0];
    $owner = ephpm_kv_owner('session:{' . ($id ?: session_id()) . '}');
    fwrite($log, "O\t$visitor\t$request\t$start\t$opened\t$outcome\t$read\t$writes\t$degraded\t$owner\t$warnings\n");
    if ($outcome === 'login' || $outcome === 'known') {
        // A login is not reloaded: the browser gets the id with the response.
        if ($outcome === 'known') {
            write_browser($browser, $id, $request, $host, $opened + RELOAD_AFTER);
            flock($browser, LOCK_UN);
        }
        $_SESSION = ['visitor' => $visitor, 'request' => $request, 'writes' => $writes + 1];
        // Simulate the page's work, so that most faults hit an open session.
        usleep(mt_rand(5_000, 40_000));
        $warnings = '';
        session_write_close();
        fwrite($log, "C\t" . hrtime(true) . "\t" . (int)ephpm_kv_degraded() . "\t$warnings\n");
        if ($outcome === 'login' || (flock($browser, LOCK_EX | LOCK_NB) && read_browser($browser)[1] === $request)) {
            write_browser($browser, session_id(), $request, $host, hrtime(true));
        }
    } else {
        // The visitor keeps its id, so that later requests show whether the session is lost for good.
        session_abort();
        write_browser($browser, $id, $request, $host, hrtime(true));
    }
    restore_error_handler();
}

/** A child's main loop: it serves visitors. SIGUSR1 ends it after the current request. */
function visitors(array $option, string $host, int $first): void
{
    pcntl_alarm((int)(getenv('EPHPM_KV_TEST_LIMIT') ?: LIMIT_SECONDS));
    $stop = false;
    pcntl_async_signals(true);
    pcntl_signal(SIGUSR1, static function () use (&$stop): void {
        $stop = true;
    });
    mt_srand((int)$option['seed'] * 1000 + $first);
    use_sessions();
    [$pid, $parent] = [getmypid(), parent_pid()];
    $log = fopen("{$option['dir']}/visits-$host-$pid.log", 'w');
    for ($number = 0; !$stop && hrtime(true) < (int)$option['until'] && parent_pid() === $parent; $number++) {
        $visitor = mt_rand(0, VISITORS - 1);
        $browser = fopen("{$option['dir']}/visitor-$visitor", 'c+');
        stream_set_read_buffer($browser, 0);
        visit($browser, $visitor, "$host.$pid.$number", $host, $log);
        fclose($browser);
        usleep(8_000);
    }
}

/** Keeps this process's sessions in the module, in strict mode and without HTTP headers. */
function use_sessions(): void
{
    $settings = ['save_handler' => 'ephpm_kv', 'use_strict_mode' => '1', 'use_cookies' => '0', 'cache_limiter' => ''];
    foreach ($settings as $name => $value) {
        if (ini_set("session.$name", $value) === false) {
            throw new Error("cannot set session.$name");
        }
    }
}
