--TEST--
A new session id is valid from its first read on, and can be made without a cluster in reach
--EXTENSIONS--
ephpm_kv
--INI--
session.save_handler=ephpm_kv
session.use_strict_mode=1
session.use_cookies=0
session.cache_limiter=
--FILE--
<?php
require __DIR__ . "/cluster.inc";
ob_start();
$ways = [
    "read_and_close" => fn() => session_start(["read_and_close" => true]),
    "abort" => fn() => session_start() && session_abort(),
    "reset" => fn() => session_start() && ($id = session_id()) && session_reset() && session_abort() && $id === session_id(),
    "regenerate" => fn() => session_start() && session_regenerate_id(true) && session_abort(),
];
foreach ($ways as $name => $way) {
    session_id("");
    $done = $way();
    $id = session_id();
    session_start();
    echo $name, ": ", json_encode([$done, session_id() === $id]), "\n";
    session_destroy();
}
$settings = host(free_port(), ["join" => "127.0.0.1:" . free_port(), "join_wait_ms" => 0, "leave_timeout_ms" => 0]);
$settings += ["session.save_handler" => "ephpm_kv", "session.use_strict_mode" => 1];
echo run($settings, 'session_start(); echo json_encode([ephpm_kv_degraded(), is_string(session_create_id()), session_regenerate_id()]);');
?>
--EXPECT--
read_and_close: [true,true]
abort: [true,true]
reset: [true,true]
regenerate: [true,true]
[true,true,true]
