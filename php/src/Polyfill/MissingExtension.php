<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

use Ephpm\Kv\Task;

/**
 * Tells the operator that the polyfill runs where processes must share their keys.
 *
 * It only logs. A warning would change pages, and frameworks throw for one.
 */
final class MissingExtension
{
    private static bool $isChecked = false;

    /** Logs at most one line in the life of the polyfill's keys: a request, or the process of a worker. */
    public static function report(): void
    {
        if (self::$isChecked) {
            return;
        }
        self::$isChecked = true;
        $isWanted = filter_var(self::variable('EPHPM_KV_POLYFILL'), FILTER_VALIDATE_BOOL);
        // A shared host may disable error_log().
        if ($isWanted || !self::mustShareKeys() || !Host::here()->enabled || !function_exists('error_log')) {
            return;
        }
        error_log(sprintf(
            'ephpm/kv: PHP %s (%s) lacks the extension ephpm_kv, so no limit or lock holds: the polyfill keeps keys '
                . 'for one request or process. Add extension=ephpm_kv.so to php.ini, '
                . 'or set the environment variable EPHPM_KV_POLYFILL=1 if you want the polyfill',
            PHP_VERSION,
            PHP_SAPI,
        ));
    }

    private static function mustShareKeys(): bool
    {
        $isServer = match (PHP_SAPI) {
            // Commands use event loops too, so a fiber proves no server.
            'cli' => !Task::isCommand() && \Fiber::getCurrent() === null,
            'phpdbg' => false,
            default => true,
        };
        return $isServer || self::isProduction();
    }

    /** Queue workers and cron jobs take locks too. */
    private static function isProduction(): bool
    {
        return in_array(self::variable('APP_ENV'), ['prod', 'production'], true)
            || !in_array(get_cfg_var('ephpm_kv.join'), [false, ''], true);
    }

    /** Frameworks load their .env file into the arrays, and not always into the environment. */
    private static function variable(string $name): string
    {
        return (string) filter_var($_SERVER[$name] ?? $_ENV[$name] ?? getenv($name));
    }
}
