<?php
// A deployment on one host makes every host compile its scripts anew, with opcache.validate_timestamps=0 on all of them.
//
// After the new files are in place everywhere, run once, on any host:
//
//     php -r 'require "opcache_version.php"; echo code_version_raise(), "\n";'
//
// and at the start of every request (auto_prepend_file, or the front controller):
//
//     require 'opcache_version.php';
//     code_version_follow();
//
// The version only grows. A lagging or isolated host does nothing until it receives the new version.
// One worker resets the shared OPcache; its current request still runs the old code.
//
// FrankenPHP (1.12.5 or later) restarts PHP and all its workers at a reset, so its servers take turns. In a worker script,
// call code_version_follow() before the application boots, and again in each request.

declare(strict_types=1);

const CODE_VERSION_KEY = 'code:version';
const CODE_TURN_KEY = 'code:restarting';
/** The longest turn of a server, in seconds. */
const CODE_TURN_SECONDS = 10;

/** Increments and returns the version of the code; false on failure. */
function code_version_raise(): int|false
{
    return ephpm_kv_incr(CODE_VERSION_KEY);
}

/** Resets this server's OPcache if the code has a version that it has not seen. Returns whether it did. */
function code_version_follow(): bool
{
    $version = ephpm_kv_get(CODE_VERSION_KEY) ?? '0';
    $status = opcache_get_status(false);
    if ($status === false) {
        return false;
    }
    // One OPcache per server: several may run on one host, and one that was restarted has compiled everything anew.
    $isFrankenPhp = function_exists('frankenphp_handle_request');
    $process = $isFrankenPhp ? getmypid() : (function_exists('posix_getppid') ? posix_getppid() : php_ini_loaded_file());
    $server = gethostname() . ":$process";
    $key = "code:seen:$server:{$status['opcache_statistics']['start_time']}";
    $seen = ephpm_kv_get($key);
    if ($seen !== null && (int)$seen >= (int)$version) {
        return false;
    }
    if ($isFrankenPhp && $seen === null) {
        // The restart is over, so the next server need not wait for the end of this turn.
        ephpm_kv_cas(CODE_TURN_KEY, $server, null);
    } elseif ($isFrankenPhp && !ephpm_kv_setnx(CODE_TURN_KEY, $server, CODE_TURN_SECONDS)) {
        return false;
    }
    // Only one of several concurrent workers continues. The keys of a stopped server expire.
    return ephpm_kv_cas($key, $seen, $version, 30 * 86400) && $seen !== null && opcache_reset();
}
