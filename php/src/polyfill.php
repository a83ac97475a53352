<?php
// Where the extension is missing (macOS, Windows, CI) its functions are declared here, in PHP: with the same rules, but they count
// in this process alone. Composer always loads this file.

declare(strict_types=1);

if (!function_exists('ephpm_kv_info')) {
    require __DIR__ . '/Polyfill/functions.php';
    // A limit in php.ini needs no call, so no call would report that it is off.
    if (get_cfg_var('ephpm_ratelimit.limit') && class_exists(Ephpm\Kv\Polyfill\MissingExtension::class)) {
        Ephpm\Kv\Polyfill\MissingExtension::report();
    }
}
