<?php
// Prepended to tests of php-tests/ that run without the extension: the polyfill as composer would load it.

declare(strict_types=1);

require __DIR__ . '/ours.php';

// PHP itself checks types and numbers of arguments. Of functions written in PHP it says the same in other words.
ob_start(static function (string $text): string {
    $text = preg_replace('/(Argument #\d+ \(\$\w+\) must be of type .+? given), called in .+? on line \d+/', '$1', $text);
    $words = '/Too few arguments to function (\w+\(\)), (\d+) passed in .+? on line \d+ and (exactly|at least) (\d+) expected/';
    return preg_replace_callback($words, static fn(array $found): string
        => "$found[1] expects $found[3] $found[4] argument" . ($found[4] === '1' ? '' : 's') . ", $found[2] given", $text);
});
