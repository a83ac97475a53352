<?php

// Loads the code that starts hosts and sends them requests.

declare(strict_types=1);

namespace Bench\Sites;

require __DIR__ . '/../support.php';
foreach (['scenario', 'network', 'fpm', 'side', 'measure', 'tables'] as $file) {
    require __DIR__ . "/../page/$file.php";
}
foreach (['Site', 'WordPress', 'Laravel', 'Database', 'Deployment', 'Response', 'Comparison', 'Report'] as $class) {
    require __DIR__ . "/$class.php";
}
