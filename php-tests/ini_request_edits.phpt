--TEST--
A rule keeps its counts and bans under its name, and has its own statuses and mode
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.rules=9/hour
ephpm_ratelimit.enabled=1
error_log=/dev/null
--FILE--
<?php

require __DIR__ . "/requests.inc";
$edits = ["3/h", "5/h", "2/h", "6/2h gcra", "7/2h sliding", "8/month", "9/h count_status=2xx", "3/h"];
show("edits", ...array_map(fn($rule) => passed("$rule name=a"), $edits));
show("other names", passed("3/h name=b"), passed("3/h"), passed("4/h"));
$top = array_column(ephpm_ratelimit_top(), null, "key")["request:5/3600 a:192.0.2.1"];
show("top", $top["limit"], $top["remaining"]);
show("a listed key", ephpm_ratelimit_unblock("request:2/3600 a:192.0.2.1"), passed("2/h name=a"));

$scan = "+3/h count_status=404 name=scan";
show("added", passed($scan, "192.0.2.2"), passed($scan, "192.0.2.3", status: 404), passed("", "192.0.2.3"));
show("observed", passed("99/h ban=1h + 2/h observe name=try"), ephpm_ratelimit_bans(), passed("observe"));
echo implode("\n", preg_grep('/"try"/', explode("\n", ephpm_kv_metrics()))), "\n";

$wait = fn(string $ban) => round((int)request("1/2m name=c $ban")["headers"]["Retry-After"], -2);
request("1/2m name=c");
show("refusals", $wait("ban=1h ban_after=3/h"), $wait("ban=1h ban_after=4/h"), $wait("ban=2h ban_after=3/h"));
show("ban", $wait("ban=1s"), ephpm_ratelimit_reset_rule("c/ban", "192.0.2.1"), $wait("ban=1s"));
$wait("ban=10ms ban_after=1/h");
wait_until(fn() => ephpm_ratelimit_bans() === []);
show("second ban", $wait("ban=10ms,3h ban_after=1/h"));
show("places", ...array_map(fn($places) => status("99/h concurrency=$places name=d"), [2, 2, 1, 3, 3]));
show("no names", ...array_map(fn($places) => status("98/h concurrency=$places"), [3, 3, 1, 1]));
show("their bans", passed("1/s ban=1h ban_after=1/h") < 20, wait_until(fn() => status("1/s ban=1ms") === 200));
$edits = ["99/h name=e", "99/h name=e + 50/h observe name=e", "50/h name=e", "55/h name=e"];
show("once", ...array_map(passed(...), $edits));
passed("99/h name=f");
wait_until(fn() => status("99/h name=f") && status("5/h name=f") === 200);
show("side by side", passed("99/h name=f", "192.0.2.4"), passed("5/h name=f", "192.0.2.4"));
?>
--EXPECT--
edits: [3,2,0,1,1,1,1,0]
other names: [3,3,4]
top: [5,0]
a listed key: [1,2]
added: [9,3,6]
observed: [20,[],20]
ephpm_ratelimit_rule_requests_total{namespace="",rule="try",decision="allowed"} 2
ephpm_ratelimit_rule_requests_total{namespace="",rule="try",decision="refused"} 0
ephpm_ratelimit_rule_requests_total{namespace="",rule="try",decision="observed"} 18
refusals: [100,100,7200]
ban: [7200,true,100]
second ban: [10800]
places: [200,200,429,200,429]
no names: [200,200,200,429]
their bans: [true,true]
once: [20,20,20,15]
side by side: [20,5]
