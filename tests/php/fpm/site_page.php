<?php

// A page of the site: a limit, a session, some computing, a counter, a cached fragment and a free lock.

declare(strict_types=1);

$degraded = '';
$watch = static function (string $name, callable $call) use (&$degraded): mixed {
    $start = hrtime(true);
    $result = $call();
    if (ephpm_kv_degraded()) {
        $degraded .= sprintf('%s after %d ms (%s); ', $name, (hrtime(true) - $start) / 1e6, ephpm_kv_info()['reason']);
    }
    return $result;
};

$limit = $watch('limit', static fn() => ephpm_ratelimit('everybody', (int)$_GET['limit'], 86_400));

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
$count = $watch('incr', static fn() => ephpm_kv_incr($_GET['counter']));

$unique = bin2hex(random_bytes(8));
$watch('set', static fn() => ephpm_kv_set("fragment:$unique", str_repeat('f', 3_000), 3_600));

$token = ephpm_kv_lock("job:$unique", 30);
if ($token !== false) {
    ephpm_kv_unlock("job:$unique", $token);
}
$sessionOwner = ephpm_kv_owner('session:{' . $_GET['session'] . '}');
session_write_close();

echo implode('|', [$visits, $sessionOwner, $count, $counterOwner, $degraded, $token !== false, $limit['allowed']]);
