--TEST--
session.save_handler = ephpm_kv: a process that is killed keeps nobody from the session that it had open
--EXTENSIONS--
ephpm_kv
pcntl
--INI--
session.save_handler=ephpm_kv
session.use_cookies=0
session.cache_limiter=
ephpm_kv.session_lock_wait=0
ephpm_kv.session_lock_ttl=3600
--FILE--
<?php
require __DIR__ . "/time.inc";
ob_start();
session_id("visitor");
session_start();
$_SESSION["name"] = "anne";
session_write_close();

if (pcntl_fork() === 0) {
    session_start();
    $_SESSION["name"] = "lost";
    exec("kill -KILL " . getmypid());
}
pcntl_wait($status);
var_dump(pcntl_wtermsig($status) === SIGKILL, ephpm_kv_exists("session:{visitor}:lock"));
var_dump(session_start(), $_SESSION["name"]);
session_write_close();

// One that lives keeps it.
if (($child = pcntl_fork()) === 0) {
    session_start();
    ephpm_kv_set("open", "yes");
    sleep(60);
}
wait_until(fn() => ephpm_kv_exists("open"));
var_dump(@session_start());
exec("kill -KILL $child");
pcntl_wait($status);
?>
--EXPECT--
bool(true)
bool(true)
bool(true)
string(4) "anne"
bool(false)
