<?php

// The application in the containers. Its counters are spread over all owners.

declare(strict_types=1);

$keys = array_map(fn(int $n): string => "count:$n", range(1, 20));
$large = str_repeat('large', 2000);
$session = function (): void {
    session_id('visitor');
    session_start(['save_handler' => 'ephpm_kv', 'use_cookies' => 0]);
};

switch ($_SERVER['QUERY_STRING']) {
    case 'begin':
        $session();
        $_SESSION['user'] = 7;
        echo session_write_close() && ephpm_kv_set('large', $large) ? 'done' : 'refused';
        break;
    case 'count':
        $degraded = 0;
        foreach ($keys as $key) {
            if (ephpm_kv_incr($key) === false) {
                exit('refused');
            }
            $degraded += (int) ephpm_kv_degraded();
        }
        echo 'counted ', count($keys), " $degraded";
        break;
    case 'total':
        $session();
        $isWhole = ($_SESSION['user'] ?? 0) === 7 && ephpm_kv_get('large') === $large;
        echo $isWhole ? array_sum(array_map(ephpm_kv_get(...), $keys)) : 'the session or the large value is missing';
        break;
}
