--TEST--
No list, count or warning gives a session id away
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
$id = "s27vlpc19op6s8ma1kgu3h8csk";
foreach (["session:{{$id}}", "session:{{$id}}:lock", "session:$id", "PHPREDIS_SESSION:$id", "sf_s$id", "session:count",
    "laravel-cache-" . str_repeat("aB3x", 10), "assessment:" . md5(""), "page:" . sha1("")] as $key) {
    ephpm_kv_set($key, "data");
}
$keys = ephpm_kv_keys();
sort($keys);
echo implode("\n", $keys), "\n";
echo json_encode([ephpm_kv_count_prefix("session:s2"), ephpm_kv_keys("*s27*"), ephpm_kv_del_prefix("session:{")]), "\n";
ephpm_ratelimit("session:$id", 1, 60, 2);
var_dump(str_contains(json_encode([ephpm_kv_usage(), ephpm_ratelimit_top()]), "s27"));
ephpm_kv_incr("session:{{$id}}");
?>
--EXPECTF--
PHPREDIS_SESSION:***
assessment:d41d8cd98f00b204e9800998ecf8427e
laravel-cache-***
page:da39a3ee5e6b4b0d3255bfef95601890afd80709
session:***
session:count
sf_***
[0,[],0]
bool(false)

Warning: ephpm_kv_incr(): key "session:{***}": the value is not an integer in %s
