<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/**
 * Puts the settings of php.ini and of php-fpm's files into words.
 *
 * @psalm-type Report = array{
 *     settings: list<array{entry: string, value: string, default: string, meaning: string}>,
 *     rules: list<array{rule: string, setting: string, mode: string, ...}>,
 *     faults: list<string>
 * }
 */
final class CheckCommand extends Commands
{
    public function check(string ...$files): Answer
    {
        $fpm = new PoolFiles();
        $usual = [dirname(php_ini_loaded_file() ?: '/') . '/php-fpm.conf', PHP_PREFIX . '/etc/php-fpm.conf'];
        foreach ($files ?: array_slice(array_filter($usual, is_file(...)), 0, 1) as $file) {
            $fpm->read($file, dirname((string) realpath($file), 2));
        }
        $location = $this->options['location'] ?? '';
        $common = ephpm_kv_check($location);
        $values = array_column($common['settings'], 'value', 'entry');
        $defaults = array_column($common['settings'], 'default', 'entry');
        $faults = [
            ...$fpm->faults,
            ...self::iniFaults(),
            ...$common['faults'],
            ...self::folderFaults($fpm, $values),
            ...self::handlerFaults($fpm),
            ...shared_sessions($fpm->poolsWithSessions()),
        ];
        $parts = [
            'files: ' . shown(implode(', ', [php_ini_loaded_file() ?: 'no php.ini', ...$fpm->files])),
            self::differences($common, $defaults) ?: 'all settings have their defaults',
            ...($fpm->pools() ? [] : [self::rulesOf($common)]),
        ];
        $pools = [];
        foreach ($fpm->pools() as $name => $entries) {
            // Release 0.4.0 takes no lines.
            $lines = version_compare((string) phpversion('ephpm_kv'), '0.4.99', '>') ? [$fpm->lines[$name] ?? []] : [];
            $pool = $pools[$name] = ephpm_kv_check($location, (string) $name, $entries, ...$lines);
            foreach (array_diff($pool['faults'], $common['faults']) as $fault) {
                $faults[] = "pool $name: $fault";
            }
            $own = self::differences($pool, $values) ?: 'it has the settings of php.ini';
            array_push($parts, 'pool ' . shown($name) . ":\n$own", self::rulesOf($pool));
        }
        $faults = self::withoutRepeats($faults);
        $lines = array_map(static fn(string $it): string => 'WRONG: ' . shown($it), $faults);
        $parts[] = implode("\n", $lines) ?: 'no fault found';
        $data = [...$common, 'faults' => $faults, 'pools' => (object) $pools];
        return new Answer($data, implode("\n\n", $parts), (int) ($faults !== []));
    }

    /** @return iterable<int, string> */
    private static function iniFaults(): iterable
    {
        $scanned = array_map(trim(...), explode(",\n", (string) php_ini_scanned_files()));
        foreach (array_filter([(string) php_ini_loaded_file(), ...$scanned]) as $ini) {
            try {
                parse_ini_file($ini);
            } catch (RuntimeException $error) {
                yield trim($error->getMessage()) . ': PHP ignores the rest of the file; put the value in quotes';
            }
        }
    }

    /**
     * @param array<string> $values by entry
     * @return iterable<int, string>
     */
    private static function folderFaults(PoolFiles $fpm, array $values): iterable
    {
        foreach (['ephpm_kv.socket', 'ephpm_kv.snapshot'] as $entry) {
            $folder = dirname($values[$entry]);
            foreach (str_starts_with($folder, '/') ? $fpm->shutOutOf($folder) : [] as $user) {
                yield "$entry: the user $user cannot write to $folder";
            }
        }
    }

    /** @return iterable<int, string> */
    private static function handlerFaults(PoolFiles $fpm): iterable
    {
        // Only this text lists the save handlers.
        ob_start();
        if (extension_loaded('session')) {
            (new \ReflectionExtension('session'))->info();
        }
        $known = trim(matched('/save handlers => (.*)/', (string) ob_get_clean())[1] ?? 'none');
        foreach (['php.ini' => (string) ini_get('session.save_handler')] + $fpm->saveHandlers as $place => $name) {
            if (stripos($name, 'ephpm') !== false && !in_array(strtolower($name), explode(' ', $known), true)) {
                yield "$place: session.save_handler is \"$name\", so no session starts. This PHP has: $known";
            }
        }
    }

    /**
     * A slip in a name is also a fault of the entry that it resembles, which says more.
     *
     * @param array<string> $faults
     * @return list<string>
     */
    private static function withoutRepeats(array $faults): array
    {
        $longer = static fn(string $it): string => '/^' . preg_quote(str_replace('"', '', $it), '/') . ', but/';
        return array_values(array_filter($faults, static fn(string $it): bool => !preg_grep($longer($it), $faults)));
    }

    /**
     * @param Report $report
     * @param array<string> $before values by entry
     */
    private static function differences(array $report, array $before): string
    {
        $rows = [];
        foreach ($report['settings'] as $it) {
            if ($it['value'] !== $before[$it['entry']]) {
                $rows[] = ['entry' => $it['entry'], 'value' => "\"$it[value]\"", 'meaning' => $it['meaning']];
            }
        }
        return table($rows);
    }

    /** @param Report $report */
    private static function rulesOf(array $report): string
    {
        $rows = [];
        foreach ($report['rules'] as $it) {
            $rows[] = ['rule' => $it['rule'], 'mode' => $it['mode'], 'for each client' => $it['setting']];
        }
        $idle = array_filter($report['settings'], static fn(array $it): bool => $it['value'] !== $it['default']
            && preg_match('/^ephpm_ratelimit\.(ban|ban_after|window|policy|count_status)$/', $it['entry']) === 1);
        $note = $idle ? "\nnote: without a rule, these do nothing: " . implode(', ', array_column($idle, 'entry')) : '';
        return table($rows, "requests have no limit$note");
    }
}
