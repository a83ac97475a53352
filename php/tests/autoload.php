<?php
// Ours as composer would load them, and theirs as Debian's packages do.

declare(strict_types=1);

require __DIR__ . '/ours.php';
$packages = [
    'Cache/IntegrationTests', 'Symfony/Component/RateLimiter', 'Symfony/Component/Cache', 'Symfony/Component/Lock',
    'Symfony/Component/Semaphore', 'Illuminate', 'PhpParser', 'PHPStan/PhpDocParser',
];
foreach ($packages as $package) {
    require_once "$package/autoload.php";
}
require __DIR__ . '/../tools/report/all.php';
require __DIR__ . '/../tools/command/syntax.php';
require __DIR__ . '/../tools/transfer/all.php';
require __DIR__ . '/contracts.php';
require __DIR__ . '/Elapsed.php';
require __DIR__ . '/Process.php';
require __DIR__ . '/Server.php';
require __DIR__ . '/RedisSourceServer.php';
require __DIR__ . '/LimitAfter.php';
require __DIR__ . '/Metrics.php';
