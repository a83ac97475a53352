--TEST--
session.save_handler = ephpm_kv in a handler that reads a client's id before it makes one, as Symfony's does
--EXTENSIONS--
ephpm_kv
--INI--
session.save_handler=ephpm_kv
session.use_cookies=0
session.use_strict_mode=1
ephpm_kv.session_lock_wait=0
--FILE--
<?php
class Strict extends SessionHandler implements SessionUpdateTimestampHandlerInterface
{
    public function validateId(string $id): bool
    {
        return parent::read($id) !== "";
    }

    public function updateTimestamp(string $id, string $data): bool
    {
        return parent::write($id, $data);
    }
}

ob_start();
session_set_save_handler(new Strict(), true);
session_id("planted");
session_start();
$id = session_id();
$_SESSION["user"] = "victim";
session_write_close();
var_dump($id !== "planted", ephpm_kv_get("session:{planted}"), ephpm_kv_get("session:{{$id}}"));
var_dump(ephpm_kv_exists("session:{planted}:lock"), ephpm_kv_exists("session:{{$id}}:lock"));

// One that is known is read twice, and waits for nobody.
session_id($id);
var_dump(session_start(), session_id() === $id, $_SESSION["user"]);
?>
--EXPECT--
bool(true)
NULL
string(18) "user|s:6:"victim";"
bool(false)
bool(false)
bool(true)
bool(true)
string(6) "victim"
