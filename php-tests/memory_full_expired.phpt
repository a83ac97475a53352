--TEST--
Expired counters make room
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php
$full = false;
for ($n = 0; $n < 1000000 && !$full; $n++) {
    $full = @ephpm_kv_incr_within("short$n", 1, 0, 1, 3600) === false;
}
var_dump($full);
// With a short TTL from the start, a slow machine would never fill the memory.
while ($n-- > 0) {
    ephpm_kv_expire("short$n", 0.1);
}
for ($until = microtime(true) + 15; microtime(true) < $until && ephpm_kv_exists("short0"); usleep(10000));
var_dump(ephpm_kv_exists("short0"));
for ($until = microtime(true) + 15; microtime(true) < $until && @ephpm_kv_incr("late") === false; usleep(10000));
var_dump(ephpm_kv_get("late"));
?>
--EXPECTF--
bool(true)
bool(false)
string(1) "1"
ephpm_kv: memory is full: refused %d writes of counters, which take %d bytes; raise ephpm_kv.memory, or give them a shorter TTL
ephpm_kv: memory is full: the kind counters takes %d% of it, and grows by the keys "short*"
