<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/** Reads the files of php-fpm as it does: line by line, and the first value of an entry wins. */
final class PoolFiles
{
    /** @var list<string> */
    public array $files = [];
    /** @var list<string> */
    public array $faults = [];
    /** @var array<string, string> the values of `session.save_handler`, by file and line */
    public array $saveHandlers = [];
    /** @var array<list<string>> by pool: our entries as they are typed */
    public array $lines = [];
    /** @var array<array<string, array<string, string>>> our entries: by pool, then by `php` or `php_admin` */
    private array $pools = [];
    /** @var array<array<string, array<string, string>>> the save handler and its path, as in `$pools` */
    private array $sessions = [];
    private string $section = 'global';
    /** @var array<string> by pool */
    private array $users = [];

    /** @param string $prefix where a relative include begins */
    public function read(string $file, string $prefix): void
    {
        $lines = is_file($file) ? @file($file) : false;
        if ($lines === false) {
            throw new RuntimeException("cannot read $file");
        }
        if (in_array(realpath($file), array_map(realpath(...), $this->files), true)) {
            return;
        }
        $this->files[] = $file;
        foreach (array_values($lines) as $at => $line) {
            $this->readLine($line, "$file:" . ($at + 1), $prefix);
        }
    }

    /** @return array<string> the pools' users who surely cannot write to this folder */
    public function shutOutOf(string $folder): array
    {
        // A group's right may stand for an ACL.
        if (!is_dir($folder) || ((int) fileperms($folder) & 0o022) !== 0) {
            return [];
        }
        $accounts = all_matched('/^([^:\n]+):[^:]*:(\d+):/m', (string) @file_get_contents('/etc/passwd'));
        $ids = array_column($accounts, 2, 1);
        return array_filter(
            array_unique($this->users),
            static fn(string $user): bool => !in_array((int) ($ids[$user] ?? $user), [0, fileowner($folder)], true),
        );
    }

    /** @return array<array<string, string>> by pool: its entries */
    public function pools(): array
    {
        return array_map(
            static fn(array $it): array => ($it['php_admin'] ?? []) + ($it['php'] ?? []),
            array_diff_key($this->pools, ['global' => []]),
        );
    }

    /** @return array<array<string, string>> by pool: its entries, with its save handler and that one's path */
    public function poolsWithSessions(): array
    {
        $pools = $this->pools();
        foreach (array_intersect_key($this->sessions, $pools) as $pool => $it) {
            $pools[$pool] += ($it['php_admin'] ?? []) + ($it['php'] ?? []);
        }
        return $pools;
    }

    private function readLine(string $line, string $place, string $prefix): void
    {
        $parsed = @parse_ini_string($line, true);
        if ($parsed === false) {
            $this->faults[] = "$place: PHP cannot parse this line; put its value in quotes";
        } elseif (str_starts_with(ltrim($line), '[')) {
            $this->section = (string) key($parsed);
            $this->pools[$this->section] ??= [];
        } elseif (is_string($user = $parsed['user'] ?? null)) {
            $this->users[$this->section] = str_replace('$pool', $this->section, $user);
        } elseif (is_string($pattern = $parsed['include'] ?? null)) {
            foreach (glob(str_starts_with($pattern, '/') ? $pattern : "$prefix/$pattern") ?: [] as $included) {
                $this->read($included, $prefix);
            }
        } elseif ($part = matched('/^\s*(php|php_admin)_value\[["\']?(session\.save_(?:handler|path))\b/', $line)) {
            /** @var array<string, string> $setting */
            $setting = current($parsed);
            $value = str_replace('$pool', $this->section, $setting[$part[2]] ?? '');
            $this->sessions[$this->section][$part[1]][$part[2]] ??= $value;
            $this->saveHandlers += $part[2] === 'session.save_handler' ? [$place => $value] : [];
        } elseif ($part = matched('/^\s*(php|php_admin)_(value|flag)\[["\']?ephpm[^=]*(=.*)/i', $line)) {
            /** @var array<string, string> $setting */
            $setting = current($parsed);
            $entry = (string) key($setting);
            $this->pools[$this->section][$part[1]][$entry] ??= str_replace('$pool', $this->section, $setting[$entry]);
            $this->lines[$this->section][] = $entry . $part[3];
            if ($this->section === 'global') {
                $this->faults[] = "$place: this line is in no section of a pool";
            }
            if ($part[2] === 'flag' && !matched('/^([01]|on|off|yes|no|true|false|none)?$/i', $setting[$entry])) {
                $this->faults[] = "$place: php-fpm takes only on or off for a flag; write $part[1]_value[$entry]";
            }
        } elseif ($part = matched('/^\s*(?:php\w*\[["\']?)?(ephpm_[\w.]*)/i', $line)) {
            $this->faults[] = "$place: php-fpm refuses this line; write php_admin_value[$part[1]], "
                . 'or name a php.ini with -c';
        }
    }
}
