--TEST--
Expired counters make room
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
error_log=/dev/null
--FILE--
<?php
require __DIR__ . "/time.inc";
$full = false;
for ($n = 0; $n < 1000000 && !$full; $n++) {
    $full = @ephpm_kv_incr_within("short$n", 1, 0, 1, 3600) === false;
}
var_dump($full);
// With a short TTL from the start, a slow machine would never fill the memory.
while ($n-- > 0) {
    ephpm_kv_expire("short$n", 0.1);
}
wait_until(fn() => !ephpm_kv_exists("short0"));
wait_until(fn() => @ephpm_kv_incr("late"));
var_dump(ephpm_kv_get("late"));
?>
--EXPECT--
bool(true)
string(1) "1"
