<?php

// The site's bootstrap/app.php. It uses only what Laravel 8 and later have in common.

declare(strict_types=1);

namespace Bench\Sites;

use Illuminate\Contracts;
use Illuminate\Foundation;

require (string) getenv('SITE_FRAMEWORK');
if (extension_loaded('ephpm_kv')) {
    require __DIR__ . '/../../../php/tests/ours.php';
}
require __DIR__ . '/Product.php';

function kernel(): Foundation\Http\Kernel
{
    $app = new Foundation\Application((string) getenv('SITE_FOLDER'));
    $app->singleton(Contracts\Http\Kernel::class, Foundation\Http\Kernel::class);
    $app->singleton(Contracts\Debug\ExceptionHandler::class, Foundation\Exceptions\Handler::class);
    /** @var Foundation\Http\Kernel */
    return $app->make(Contracts\Http\Kernel::class);
}
