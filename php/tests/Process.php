<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

/** Runs a PHP process with a store of its own. */
final class Process
{
    /** The module under test. `EPHPM_KV_SO` names another one than the built one. */
    public static function module(): string
    {
        return getenv('EPHPM_KV_SO') ?: __DIR__ . '/../../modules/ephpm_kv.so';
    }

    /** The output and the errors of a PHP with these arguments. */
    public static function php(string ...$arguments): string
    {
        return (string)shell_exec(implode(' ', array_map(escapeshellarg(...), [PHP_BINARY, ...$arguments])) . ' 2>&1');
    }
}
