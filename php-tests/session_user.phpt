--TEST--
A session keeps its user, and all sessions of a user can be ended
--EXTENSIONS--
ephpm_kv
--INI--
session.save_handler=ephpm_kv
session.use_cookies=0
session.cache_limiter=
--FILE--
<?php
ob_start();
function visit(string $id, ?Closure $page = null): string
{
    session_id($id);
    session_start();
    $_SESSION["visits"] = ($_SESSION["visits"] ?? 0) + 1;
    $page && $page();
    echo implode($_SESSION), " ";
    session_write_close();
    return session_id();
}
$users = fn() => print json_encode(array_column(ephpm_kv_sessions()["users"], "sessions", "user")) . "\n";
var_dump(ephpm_kv_session_user("anne"));
$login = fn(string $user) => visit("", fn() => ephpm_kv_session_user($user));
[$phone, $laptop, $other] = [$login("anne"), $login("anne"), $login("42")];
$laptop = visit($laptop, fn() => session_regenerate_id(true));
$users();

ephpm_kv_set("cart$phone:items", "3");
echo json_encode(ephpm_kv_keys()), "\n";
ephpm_kv_set("in:cart{$phone}items", "3");
echo json_encode(ephpm_kv_keys("in:*")), "\n";

// A request extends the user with the session.
ephpm_kv_expire("session:{{$phone}}:user", 60);
visit($phone);
var_dump(ephpm_kv_ttl("session:{{$phone}}:user") > ephpm_kv_ttl("session:{{$phone}}"));

// The laptop logs the phone out, and stays.
visit($laptop, fn() => print "ended " . ephpm_kv_end_sessions("anne") . ephpm_kv_session_user("anne") . " ");
array_map(visit(...), [$phone, $phone, $laptop]);
$users();

// A session that is open does not come back, also not under a new id.
visit(visit($laptop, fn() => ephpm_kv_end_sessions("anne") && session_regenerate_id()));
visit($laptop);
visit($other, fn() => session_destroy());
visit($other);
$users();

// Another process ends the session. This request cannot undo that by naming the user again.
visit(visit($login("ben"), function () {
    pcntl_fork() ? pcntl_wait($status) : ephpm_kv_end_sessions("ben") . pcntl_exec("/bin/true");
    echo json_encode(ephpm_kv_session_user("ben")), " ";
}));
?>
--EXPECTF--
Warning: ephpm_kv_session_user(): no session is open with session.save_handler=ephpm_kv in %s
bool(false)
1 1 1 2 {"42":1,"anne":2}
["***:items"]
["in:***"]
2 bool(true)
ended 21 3 1 2 4 {"42":1,"anne":1}
5 1 1 2 1 []
1 false 2 1
