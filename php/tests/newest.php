<?php

// Works around faults of the frameworks that Debian has for PHP 8.6.

declare(strict_types=1);

spl_autoload_register(static function (string $class): void {
    if (preg_match('/^Illuminate.Session.\w+SessionHandler$/', $class)) {
        // PHP warns about Laravel's own handlers, which lack create_sid().
        @include strtr($class, '\\', '/') . '.php';
    } elseif ($class === "\xA9") {
        // Debian's autoloaders miss this class and the next.
        require 'Symfony/Component/Cache/Traits/ValueWrapper.php';
    } elseif ($class === Composer\InstalledVersions::class) {
        require 'Composer/InstalledVersions.php';
    }
});
