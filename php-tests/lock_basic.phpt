--TEST--
ephpm_kv_lock(): a place has one holder, whose token extends and releases it
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/show.inc";
$token = ephpm_kv_lock("k", 60);
show(is_string($token), ephpm_kv_lock("k", 60), ephpm_kv_degraded(), ttl("k", 60));
show(ephpm_kv_unlock("k", "other"), ephpm_kv_unlock("other", $token), ephpm_kv_extend_lock("k", "other", 5));
show(ephpm_kv_extend_lock("k", $token, 600), ttl("k", 600), ephpm_kv_extend_lock("k", $token, 0), ephpm_kv_ttl("k"));
show(ephpm_kv_unlock("k", $token), ephpm_kv_unlock("k", $token), ephpm_kv_extend_lock("k", $token, 5), ephpm_kv_exists("k"));
show(ephpm_kv_lock("k", 60, holder: "job"), ephpm_kv_lock("k", 60, holder: "job"), ephpm_kv_unlock("k", "job"));
outcomes("lock");

foreach ([["s", 3, null], ["{a}b}", 4, "job"], [str_repeat("k", 1000), 11, null], ["many", 1000, null]] as [$key, $holders, $holder]) {
    $take = fn() => ephpm_kv_lock($key, 600, 0, $holders, $holder);
    $tokens = array_unique(array_filter(array_map($take, range(0, $holders))));
    $release = fn($token) => ephpm_kv_extend_lock($key, $token, 900) && ephpm_kv_unlock($key, $token);
    show(count($tokens), $release($tokens[1]), is_string($tokens[1] = $take()), $take(), count(array_filter($tokens, $release)), ephpm_kv_keys());
}
// Weak typing.
show(ephpm_kv_lock(5, "60", "0.0", "1", 7), ephpm_kv_extend_lock(5, 7, "90"), ttl("5", 90), ephpm_kv_unlock(5, 7));
?>
--EXPECT--
true false false 60
false false false
true 600 true -1
true false false false
"job" false true
granted=2 taken=2 undecided=0
3 true true false 3 []
4 true true false 4 []
11 true true false 11 []
1000 true true false 1000 []
"7" true 90 true
