<?php

// Finds pools whose sessions only session.save_path keeps apart. Our handler ignores that setting.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/**
 * No fault repeats a path, because it may have a password.
 *
 * @param array<array<string, string>> $pools by name: the entries that the pool sets
 * @return iterable<int, string>
 */
function shared_sessions(array $pools): iterable
{
    $places = [];
    foreach ($pools as $pool => $entries) {
        $value = static fn(string $entry): string => $entries[$entry] ?? (string) ini_get($entry);
        if (stripos($value('session.save_handler'), 'ephpm_kv') !== false) {
            $places[$value('ephpm_kv.namespace')][$pool] = session_place($value('session.save_path'));
        }
    }
    foreach ($places as $ofPools) {
        if (count(array_unique($ofPools)) > 1) {
            yield 'the pools ' . named(array_keys($ofPools)) . ' differ in session.save_path, which ephpm_kv ignores: '
                . 'a login in one is valid in all. Give each application its own ephpm_kv.namespace, '
                . 'or these pools one path';
        }
    }
}

/** A save path without the options that do not decide where a session is, such as timeouts. */
function session_place(string $path): string
{
    $options = array_column(all_matched('/(?<=^|[?&])(?:seed\[]|prefix|database(?!=0\b))=[^&,]*/', $path), 0);
    sort($options);
    return (string) preg_replace('/(\?|^seed\[])[^,]*|\s|\/+$/D', '', $path) . implode('&', $options);
}
