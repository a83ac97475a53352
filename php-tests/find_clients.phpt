--TEST--
A client is unblocked however its keys spell it, and no other client is
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
$keys = ["request:5/60:192.0.2.7", "request:5/60 login:192.0.2.70", "anne@example.org|192.0.2.7", "login:anne", "login:annette",
    "request:5/60 gcra:2001:db8::/64", "api:2001:db8::1", "api:2001:db8::1:2", "api:2001:db8:1::/48", "{anne}:search"];
foreach (["192.0.2.7", "::ffff:192.0.2.70", "92.0.2.7", "2001:0DB8::0001", "[2001:db8:1:2::9]", "anne", "anne@example.org", "login",
    "60", "login:annette"] as $client) {
    array_map(fn($key) => ephpm_ratelimit($key, 1, 60), $keys);
    $reset = ephpm_ratelimit_unblock($client);
    echo "$client: $reset ", json_encode(array_keys(array_filter($keys, fn($key) => ephpm_ratelimit_peek($key, 1, 60)["allowed"]))), "\n";
}
foreach (range(1, 32) as $try) {
    ephpm_ratelimit_multi([["heavy", 2, 600, "policy" => "gcra"], ["wide", 99, 60]]);
}
ephpm_ratelimit_unblock("heavy");
echo json_encode(ephpm_ratelimit_top(1));
?>
--EXPECTF--
192.0.2.7: 2 [0,2]
::ffff:192.0.2.70: 1 [1]
92.0.2.7: 0 []
2001:0DB8::0001: 2 [5,6]
[2001:db8:1:2::9]: 1 [8]
anne: 2 [3,9]
anne@example.org: 1 [2]
login: 0 []
60: 0 []
login:annette: 1 [4]
[{"key":"heavy","namespace":"","limit":2,"window":600,"policy":"gcra","recent":30,"refused":30,"remaining":2,"retry_after":0}]
