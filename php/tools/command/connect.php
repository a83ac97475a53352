<?php

// Finds the server, and gets its settings into this PHP.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

// Set in the PHP that this one starts with other settings.
const RESTARTED = 'EPHPM_KV_RESTARTED';

/**
 * Returns only in a PHP that has the server's segment.
 *
 * @param array<string, string> $options
 * @param list<string> $words the command line
 */
function connect(string $command, array $options, array $words): void
{
    if (getenv(RESTARTED) === false) {
        // If the settings name a host, a probe must not answer for another server of the machine.
        $isOwnProbe = $command === 'ready' && (bool) ini_get('ephpm_kv.bind');
        if (!isset($options['ini']) && !isset($options['socket']) && !$isOwnProbe && !is_connected()) {
            $options += array_filter(['socket' => find_server()]);
        }
        $settings = array_intersect(array_keys($options), ['namespace', 'ini', 'socket']);
        if (!extension_loaded('ephpm_kv') || $settings !== []) {
            exit(restart($options, $words)[0]);
        }
    }
    require_ini($options);
    require_release('0.2', 'ephpm_kv_hosts');
    $used = [$command, ...array_map(static fn(string $it): string => "--$it", array_keys($options))];
    foreach (NEEDS as $release => [$function, $users]) {
        if (array_intersect($users, $used)) {
            require_release($release, $function);
        }
    }
    if (!is_connected()) {
        throw new RuntimeException(sockets() === []
            ? 'no server found. It must run in this container, '
                . "and its pools' user must be able to write to the folder of ephpm_kv.socket"
            : 'no server found that answers. Its node is paused, it has other settings, '
                . 'or this user is not root or that of a pool. Sockets: ' . implode(', ', sockets()));
    }
    if (isset($options['namespace']) && ini_get('ephpm_kv.namespace') !== $options['namespace']) {
        throw new UsageError("PHP does not accept the namespace '$options[namespace]'");
    }
}

/**
 * Returns only in a PHP that has the server's php.ini. It needs no server.
 *
 * @param array<string, string> $options
 * @param list<string> $words the command line
 */
function load_settings(array $options, array $words): void
{
    if (getenv(RESTARTED) === false) {
        $own = (string) php_ini_loaded_file();
        $ofFpm = dirname($own, 2) . '/fpm/php.ini';
        $ini = $options['ini'] ?? (str_ends_with($own, '/cli/php.ini') && is_file($ofFpm) ? $ofFpm : null);
        $scanned = $ini === null ? '' : (is_dir($ini) ? $ini : dirname($ini)) . '/conf.d';
        if (is_dir($scanned) && getenv('PHP_INI_SCAN_DIR') === false) {
            putenv("PHP_INI_SCAN_DIR=$scanned");
        }
        if ($ini !== null || !extension_loaded('ephpm_kv')) {
            exit(restart($ini === null ? [] : ['ini' => $ini], $words)[0]);
        }
    }
    require_ini($options);
    if (!function_exists('ephpm_kv_check')) {
        throw new RuntimeException('these settings do not load ephpm_kv 0.4 or later');
    }
}

/**
 * PHP goes on with its defaults if a directory has no php.ini.
 *
 * @param array<string, string> $options
 */
function require_ini(array $options): void
{
    if (isset($options['ini']) && php_ini_loaded_file() === false) {
        throw new RuntimeException("$options[ini] has no php.ini");
    }
}

function require_release(string $release, string $function): void
{
    if (!function_exists($function)) {
        throw new RuntimeException(PHP_BINARY . " lacks the extension ephpm_kv $release or later");
    }
}

/**
 * Starts this script again: PHP reads the module's settings only at its start.
 *
 * @param array<string, string> $options
 * @param list<string> $words
 * @return array{int, string} its status, and its output if that is `$captured`
 */
function restart(array $options, array $words, bool $captured = false): array
{
    $line = explode("\0", substr((string) file_get_contents('/proc/self/cmdline'), 0, -1));
    $command = [PHP_BINARY, ...array_slice($line, 1, -($_SERVER['argc'] ?? 1))];
    if (isset($options['ini'])) {
        if (!is_readable($options['ini'])) {
            throw new RuntimeException("cannot read $options[ini]");
        }
        // That file may load a module that conf.d loads too. PHP's warning must not get into the result.
        array_push($command, '-c', $options['ini'], '-d', 'display_errors=stderr');
    } elseif (!extension_loaded('ephpm_kv')) {
        array_push($command, '-d', 'extension=ephpm_kv');
    }
    $settings = array_intersect_key($options, ['namespace' => '', 'socket' => '']);
    foreach ($settings + (isset($options['socket']) ? ['bind' => ''] : []) as $name => $value) {
        array_push($command, '-d', "ephpm_kv.$name=\"" . addcslashes($value, '"\\$') . '"');
    }
    array_push($command, SCRIPT, ...$words);
    $environment = [RESTARTED => '1'] + getenv();
    // A child would go on with an import after a `kill` of this process.
    if (!$captured && function_exists('pcntl_exec')) {
        pcntl_exec(PHP_BINARY, array_slice($command, 1), $environment);
    }
    $streams = $captured ? [1 => ['pipe', 'w'], 2 => ['file', '/dev/null', 'w']] : [];
    $pipes = [];
    $process = proc_open($command, $streams, $pipes, null, $environment)
        ?: throw new RuntimeException('cannot start ' . PHP_BINARY);
    $output = isset($pipes[1]) ? (string) stream_get_contents($pipes[1]) : '';
    return [proc_close($process), $output];
}

/** Whether this process has the segment of a server. Release 0.2.0 starts a node thread otherwise. */
function is_connected(): bool
{
    return extension_loaded('ephpm_kv') && !in_array(ephpm_kv_info()['node_pid'], [0, getmypid()], true);
}

/** @return array<string> the host sockets of this machine */
function sockets(): array
{
    $matches = all_matched('~ (@ephpm_kv/\S+/\S+)$~m', (string) @file_get_contents('/proc/net/unix'));
    return array_unique(array_map(static fn(array $match): string => $match[1], $matches));
}

/** The host socket of the one server that admits this user; empty if there is none. */
function find_server(): string
{
    $servers = [];
    foreach (sockets() as $socket) {
        if ($origin = matched('/"origin": "(\w+)"/', restart(['socket' => $socket], ['ready', '--json'], true)[1])) {
            $servers[$origin[1]] = $socket;
        }
    }
    if (count($servers) > 1) {
        $choices = implode(' or --socket ', $servers);
        throw new RuntimeException("several servers run here; choose one with --socket $choices");
    }
    return array_pop($servers) ?? '';
}
