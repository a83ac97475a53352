--TEST--
ephpm_kv_scan(): ePHPm's loop with an integer cursor ends, and gives each key once
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
show(ephpm_kv_scan(0, count: PHP_INT_MAX)[1], is_string(ephpm_kv_scan("0", null)[0]));
foreach (range(1, 400) as $n) {
    ephpm_kv_mset(["user:$n" => "x", "other:$n" => "x"]);
}
foreach ([[null, 100], ["user:*", 1], ["none*", 10]] as [$pattern, $count]) {
    [$cursor, $found, $pages] = [0, [], 0];
    do {
        [$cursor, $keys] = ephpm_kv_scan($cursor, $pattern, $count);
        array_push($found, ...$keys);
    } while ($cursor !== 0 && ++$pages < 2000);
    show($cursor, count($found), count(array_unique($found)), $pages > 1 || $found === []);
}
show(is_int(ephpm_kv_scan(PHP_INT_MAX)[0]));
?>
--EXPECT--
[] true
0 800 800 true
0 400 400 true
0 0 0 true
true
