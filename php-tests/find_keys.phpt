--TEST--
Keys are listed by pattern, and counted and deleted by prefix
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
foreach (["a", "ab", "abc", "b*", "b[1]", "B", "7", "a\xff\0z", "gone"] as $key) {
    ephpm_kv_set($key, "x");
}
ephpm_kv_del("gone");
ephpm_ratelimit("a limit", 1, 60);
foreach (["*", "", "a", "a?", "a*c", "*b*", "[a-b]", "[^a]", "[z-a]?", 'b\*', 'b\[*', "b[*", "a??z", "[]", 'b[[]1]'] as $pattern) {
    $keys = ephpm_kv_keys($pattern);
    sort($keys, SORT_STRING);
    echo rtrim("$pattern: " . addcslashes(implode(" ", $keys), "\0\xff")), "\n";
}
echo json_encode([ephpm_kv_keys("7", local: true), ...array_map(ephpm_kv_count_prefix(...), ["", "a", "b*", "abcd"])]), "\n";
echo ephpm_kv_del_prefix("b*"), ephpm_kv_del_prefix("a"), ephpm_kv_count_prefix(""), ephpm_ratelimit_peek("a limit", 1, 60)["remaining"], "\n";

// Keys come and go between the pages.
foreach (range(1, 500) as $i) {
    ephpm_kv_incr_multi(["n:stays:$i" => 1, "n:goes:$i" => 1]);
}
[$cursor, $found, $i] = ["0", [], 0];
do {
    [$cursor, $keys] = ephpm_kv_scan($cursor, "n:*", 7);
    count($keys) <= 7 || print "too many\n";
    array_push($found, ...preg_grep("/stays/", $keys));
    ephpm_kv_del("n:goes:" . ++$i);
    ephpm_kv_set("n:stays:$i", "rewritten");
    ephpm_kv_incr("n:comes:$i");
} while ($cursor !== "0");
echo count($found), " ", count(array_unique($found)), "\n";

foreach ([fn() => ephpm_kv_scan("user:"), fn() => ephpm_kv_scan(count: 0), fn() => ephpm_kv_del_prefix(""),
    fn() => ephpm_kv_keys(str_repeat("*", 1025)), fn() => ephpm_kv_end_sessions("")] as $call) {
    try {
        $call();
    } catch (ValueError $error) {
        echo $error->getMessage(), "\n";
    }
}
?>
--EXPECTF--
*: 7 B a ab abc a\377\000z b* b[1]
:
a: a
a?: ab
a*c: abc
*b*: ab abc b* b[1]
[a-b]: a
[^a]: 7 B
[z-a]?: ab b*
b\*: b*
b\[*: b[1]
b[*: b[1]
a??z: a\377\000z
[]:
b[[]1]: b[1]
[["7"],8,4,1,0]
1430
500 500
ephpm_kv_scan(): Argument #1 ($cursor) must be "0" or come from the previous page
ephpm_kv_scan(): Argument #3 ($count) must be greater than 0
ephpm_kv_del_prefix(): Argument #1 ($prefix) must not be empty
ephpm_kv_keys(): Argument #1 ($pattern) must be at most 1024 bytes long
ephpm_kv_end_sessions(): Argument #1 ($user) must have 1 to 256 bytes
