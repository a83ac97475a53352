<?php

// The check of password and address.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/**
 * Returns only if the client may see the page.
 *
 * @param array<string> $networks
 */
function admit(string $hash, array $networks): void
{
    if (is_allowed($_SERVER['REMOTE_ADDR'] ?? '', $networks)) {
        return;
    }
    if ($hash === '') {
        refuse(403, $networks === [] ? 'Closed: set PASSWORD_HASH or ALLOWED_ADDRESSES in this file.' : 'Forbidden');
    }
    if (!password_verify($_SERVER['PHP_AUTH_PW'] ?? '', $hash)) {
        header('WWW-Authenticate: Basic realm="ephpm_kv", charset="UTF-8"');
        refuse(401, 'A password is needed.');
    }
}

/** @param array<string> $networks also single addresses; an invalid entry matches no address */
function is_allowed(string $address, array $networks): bool
{
    // A dual-stack socket reports an IPv4 client as ::ffff:10.0.0.1.
    $ip = @inet_pton((string) preg_replace('/^::ffff:(?=\d+\.)/i', '', $address));
    if ($ip === false) {
        return false;
    }
    foreach ($networks as $network) {
        $parts = explode('/', $network, 2);
        $base = @inet_pton($parts[0]);
        $range = ['min_range' => 0, 'max_range' => 8 * strlen($ip)];
        $bits = filter_var($parts[1] ?? 8 * strlen($ip), FILTER_VALIDATE_INT, ['options' => $range]);
        if ($base === false || strlen($base) !== strlen($ip) || $bits === false) {
            continue;
        }
        $mask = str_pad(str_repeat("\xff", intdiv($bits, 8)) . chr(0xff00 >> $bits % 8 & 0xff), strlen($ip), "\0");
        $mask = substr($mask, 0, strlen($ip));
        if (($ip & $mask) === ($base & $mask)) {
            return true;
        }
    }
    return false;
}

function refuse(int $status, string $text): never
{
    http_response_code($status);
    header('Content-Type: text/plain; charset=utf-8');
    echo "$text\n";
    exit;
}
