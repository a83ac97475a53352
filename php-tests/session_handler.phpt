--TEST--
session.save_handler = ephpm_kv: a session with its lifetime, its lock while it is open, and its end
--EXTENSIONS--
ephpm_kv
--INI--
session.save_handler=ephpm_kv
session.use_cookies=0
session.use_strict_mode=1
session.gc_maxlifetime=100
session.cache_limiter=
--FILE--
<?php
require __DIR__ . "/time.inc";
// Sessions cannot be changed once something has been sent.
ob_start();
var_dump(session_module_name(), session_start());
$id = session_id();
$_SESSION["name"] = "value";
var_dump(ephpm_kv_exists("session:{{$id}}:lock"), ttl("session:{{$id}}:lock", 30));
session_write_close();
var_dump(ephpm_kv_exists("session:{{$id}}:lock"), ephpm_kv_get("session:{{$id}}"), ttl("session:{{$id}}", 100));

// What has not changed is not written again, but lives on.
ephpm_kv_expire("session:{{$id}}", 50);
session_start(["read_and_close" => true]);
var_dump($_SESSION, ttl("session:{{$id}}", 100));

session_start();
session_regenerate_id(true);
$new = session_id();
session_write_close();
var_dump($new !== $id, ephpm_kv_exists("session:{{$id}}"), ephpm_kv_get("session:{{$new}}"));

session_start();
session_destroy();
var_dump(ephpm_kv_exists("session:{{$new}}"), ephpm_kv_exists("session:{{$new}}:lock"));

session_id("made-up");
session_start();
var_dump(session_id() !== "made-up", session_gc());
session_abort();

ini_set("session.use_strict_mode", 0);
session_id("b{d}");
var_dump(session_start());
?>
--EXPECTF--
string(8) "ephpm_kv"
bool(true)
bool(true)
int(30)
bool(false)
string(17) "name|s:5:"value";"
int(100)
array(1) {
  ["name"]=>
  string(5) "value"
}
int(100)
bool(true)
bool(false)
string(17) "name|s:5:"value";"
bool(false)
bool(false)
bool(true)
int(0)

Warning: session_start(): the session id is too long, or has characters other than letters, digits, comma and minus in %s on line %d

Warning: session_start(): Failed to read session data: ephpm_kv (path: %S) in %s on line %d
bool(false)
