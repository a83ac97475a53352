--TEST--
read_and_close reads a session that another request has open, also through a wrapping handler
--EXTENSIONS--
ephpm_kv
--INI--
session.save_handler=ephpm_kv
session.use_strict_mode=1
session.use_cookies=0
session.cache_limiter=
ephpm_kv.session_lock_wait=0
--FILE--
<?php
ob_start();
ephpm_kv_set("session:{anne}", 'user|s:4:"anne";');
ephpm_kv_set("session:{anne}:lock", $holder = ephpm_kv_lock_token());
foreach ([false, true] as $wrapped) {
    $wrapped && session_set_save_handler(new class extends SessionHandler {});
    foreach ([true, 1, "1", false] as $option) {
        $_SESSION = [];
        session_id("anne");
        @session_start(["read_and_close" => $option, "use_strict_mode" => !$wrapped]);
        echo $_SESSION["user"] ?? "locked", "\n";
    }
}
var_dump(ephpm_kv_get("session:{anne}:lock") === $holder);
?>
--EXPECT--
anne
anne
anne
locked
anne
anne
anne
locked
bool(true)
