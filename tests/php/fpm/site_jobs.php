<?php

// What the tests of the site do on a pod between its pages.

declare(strict_types=1);

// Without a buffer, each echo is a write to the socket.
ob_start();
// Full memory gets lines in the log. A warning must still spoil the output.
ini_set('error_log', '/dev/null');
ini_set('display_errors', '1');

$info = ephpm_kv_info();
$isOwn = static fn(string $key): bool => ephpm_kv_owner($key) === $info['node_id'];
$counters = (int)($_GET['counters'] ?? 0);

switch ($_GET['do']) {
    case 'log_in':
        session_start();
        $_SESSION = ['visits' => 0, 'cart' => str_repeat('c', 3_000)];
        echo session_id();
        break;
    case 'view':
        $live = array_filter($info['members'], static fn(array $member): bool => $member['live']);
        // A pod that has left stays live for a second, without slots.
        $slots = array_filter(array_column($live, 'owner_slots', 'node_id'));
        ksort($slots);
        $isEven = array_sum($slots) === 16_384 && min($slots) > 0.9 * 16_384 / count($slots);
        $isReady = $info['state'] === 'ready' && $info['reason'] === '';
        $isSettled = $isEven && $isReady && isset($slots[$info['node_id']]);
        echo $isSettled ? count($slots) . ' settled' : "$info[state] ($info[reason])", ' ', json_encode($slots);
        break;
    case 'fill':
        for ($i = 0; $i < 300; $i++) {
            $key = 'fragment:' . bin2hex(random_bytes(8));
            $isOwn($key) && @ephpm_kv_set($key, str_repeat('f', 3_000), 3_600);
        }
        echo ephpm_kv_info()['memory']['cache']['evictions'] - $info['memory']['cache']['evictions'];
        break;
    case 'count_own':
        for ($i = 0; $i < $counters; $i++) {
            echo $isOwn("article:$i") ? (@ephpm_kv_incr("article:$i") === false ? '!' : '+') : '.';
        }
        break;
    case 'totals':
        for ($i = 0; $i < $counters; $i++) {
            echo (int)ephpm_kv_get("article:$i"), ' ';
        }
        break;
    case 'counter_bytes':
        echo $info['memory']['counters']['bytes'] / $info['memory']['counters']['entries'];
        break;
    case 'time':
        $times = [];
        // The second pass replaces the times of the first, which fills the caches and connects to the owners.
        for ($i = 0; $i < 2 * $counters; $i++) {
            $key = 'article:' . $i % $counters * (int)$_GET['step'];
            if ($isOwn($key) === ($_GET['path'] === 'local')) {
                $start = hrtime(true);
                ephpm_kv_incr($key);
                $times[$key] = hrtime(true) - $start;
            }
        }
        sort($times);
        echo $times[intdiv(count($times), 2)];
        break;
}
