<?php
// Ours as composer would load it.

declare(strict_types=1);

spl_autoload_register(static function (string $class): void {
    $file = __DIR__ . '/../src/' . strtr(substr($class, strlen('Ephpm\\Kv\\')), '\\', '/') . '.php';
    if (str_starts_with($class, 'Ephpm\\Kv\\') && is_file($file)) {
        require $file;
    }
});
require __DIR__ . '/../src/polyfill.php';
PHP_VERSION_ID < 80600 || require_once __DIR__ . '/newest.php';
