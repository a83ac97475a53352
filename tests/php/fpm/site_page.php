<?php

// A page of the site: a limit, a session, some computing, a counter, a cached fragment and a free lock.

declare(strict_types=1);

$limit = ephpm_ratelimit('everybody', (int)$_GET['limit'], 86_400);
$isDegraded = ephpm_kv_degraded();

session_id($_GET['session']);
$visits = match (true) {
    !session_start() => 'refused',
    !isset($_SESSION['cart']) => 'logged-out',
    default => ++$_SESSION['visits'],
};
for ($i = (int)$_GET['hashes']; $i > 0; $i--) {
    md5("x$i");
}

$counterOwner = ephpm_kv_owner($_GET['counter']);
$count = ephpm_kv_incr($_GET['counter']);
$isDegraded = $isDegraded || ephpm_kv_degraded();

$unique = bin2hex(random_bytes(8));
ephpm_kv_set("fragment:$unique", str_repeat('f', 3_000), 3_600);
$isDegraded = $isDegraded || ephpm_kv_degraded();

$token = ephpm_kv_lock("job:$unique", 30);
if ($token !== false) {
    ephpm_kv_unlock("job:$unique", $token);
}
$sessionOwner = ephpm_kv_owner('session:{' . $_GET['session'] . '}');
session_write_close();

echo implode(',', [$visits, $sessionOwner, $count, $counterOwner, $isDegraded, $token !== false, $limit['allowed']]);
