--TEST--
The functions for one client can name an IPv6 client of a key with several parts
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.key=ip,header:X-Key
error_log=/dev/null
--FILE--
<?php

require __DIR__ . "/requests.inc";
$passed = fn(string $key) => passed("3/600 name=api", "2001:db8::7", ["HTTP_X_KEY" => $key]);
$status = fn(string $key) => status("", "2001:db8::7", ["HTTP_X_KEY" => $key]);
$client = "2001:db8::/64|anne";
show("usage", $passed("anne"), array_column(ephpm_ratelimit_usage($client), "used", "rule"));
show("reset", ephpm_ratelimit_reset_rule("api", $client), $passed("anne"));
show("change", ephpm_ratelimit_change("api", "5", $client), $passed("anne"), $passed("bob"));
show("clear", ephpm_ratelimit_clear_changes("api", $client));
show("block", ephpm_ratelimit_block("request:3/600 api:$client", 600), $status("anne"), $status("bob"));
?>
--EXPECT--
usage: [3,{"api":3}]
reset: [true,3]
change: [true,2,3]
clear: [1]
block: [true,429,200]
