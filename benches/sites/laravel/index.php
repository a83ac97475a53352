<?php

declare(strict_types=1);

namespace Bench\Sites;

use Illuminate\Http\Request;
use Illuminate\Support\Facades\DB;

require __DIR__ . '/../Meter.php';
$queries = 0;
Meter::begin(static function () use (&$queries): int {
    return $queries;
});
require __DIR__ . '/app.php';
require __DIR__ . '/TimedSessions.php';
require __DIR__ . '/TimedThrottle.php';

$kernel = kernel();
$kernel->getApplication()->booted(static function () use (&$queries): void {
    DB::listen(static function () use (&$queries): void {
        $queries++;
    });
    TimedSessions::register();
    require __DIR__ . '/routes.php';
});
$request = Request::capture();
$response = $kernel->handle($request);
// send() would end the response before Meter has appended its figures.
$response->sendHeaders()->sendContent();
$kernel->terminate($request, $response);
