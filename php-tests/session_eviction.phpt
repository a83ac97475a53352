--TEST--
Sessions in use outlive those of crawlers, new visitors still get in, and the log says what was evicted
--EXTENSIONS--
ephpm_kv
--INI--
session.save_handler=ephpm_kv
session.use_strict_mode=1
session.use_cookies=0
session.cache_limiter=
ephpm_kv.memory=8M
--FILE--
<?php
ob_start();
function visit(string $id = "", bool $login = false): string
{
    session_id($id);
    session_start();
    $login && session_regenerate_id(true);
    $_SESSION["cart"] = str_repeat("x", 2000);
    session_write_close();
    return session_id();
}
$visitors = array_map(fn($n) => visit(visit(), $n % 2 === 0), range(1, 300));
array_map(fn() => visit(), range(1, 12000));
echo count(array_filter($visitors, fn($id) => visit($id) === $id)), " visitors are left\n";
array_map(fn() => visit(visit()), range(1, 6000));
$new = array_map(fn() => visit(), range(1, 50));
var_dump(count(array_filter($new, fn($id) => visit($id) === $id)) > 40);
?>
--EXPECTF--
300 visitors are left
bool(true)
ephpm_kv: memory is full: evicted %d sessions opened once, %d in use; raise ephpm_kv.memory, or lower session.gc_maxlifetime
