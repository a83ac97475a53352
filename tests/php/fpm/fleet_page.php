<?php

// A page that counts a visit in its session and in a counter.
// Prints the session's id, its visits, the counter's owner, its value, and 1 if that is degraded.

declare(strict_types=1);

session_id($_GET['id']);
session_start(['save_handler' => 'ephpm_kv', 'use_strict_mode' => 1, 'use_cookies' => 0]);
$_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
session_write_close();
$counted = [ephpm_kv_owner($_GET['key']), ephpm_kv_incr($_GET['key']), (int) ephpm_kv_degraded()];
echo implode(' ', [session_id(), $_SESSION['visits'], ...$counted]);
