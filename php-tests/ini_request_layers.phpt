--TEST--
A change stays with its rule, and destroys no other change and no count
--EXTENSIONS--
ephpm_kv
--INI--
error_log=/dev/null
--FILE--
<?php

require __DIR__ . "/requests.inc";
$fresh = function (string $limit, int $status = 200): int {
    static $number = 0;
    return passed($limit, "10.0.0." . ++$number, status: $status);
};
$change = ephpm_ratelimit_change(...);
request("3/h name=a");
$change("a", "9");
$change("a", "off", "192.0.2.9");
$failures = "2/h count_status=401 name=a";
foreach (["3/h name=a + $failures", "$failures + 3/h name=a", "$failures + 4/2h name=a"] as $limit) {
    show("edited", $fresh($limit), $fresh($limit, 401), passed($limit, "192.0.2.9"));
}
show("listed", array_column(ephpm_ratelimit_changes(), "rule", "to"), ephpm_ratelimit_clear_changes("a/2h"));

request($limit = "9/h name=b");
$change("b", "5");
show("for a time", $change("b", "off", ttl: 600), $fresh($limit));
$change("b", "off", ttl: 0.05);
wait_until(fn() => array_column(ephpm_ratelimit_rules(), "mode", "rule")["b"] === "enforce");
show("trial", $fresh($limit), $change("b", "2 observe"), $fresh($limit), $change("b", "enforce"), $fresh($limit));

passed($limit = "22/24h gcra name=c");
show("gcra", $change("c", "2"), passed($limit), ephpm_ratelimit_clear_changes("c"), passed($limit));

foreach ([1, 2] as $_) {
    ephpm_ratelimit("request:1/60 unlisted:hush", 1, 60);
}
$unlisted = [...preg_grep("/unlisted/", array_column(ephpm_ratelimit_top(99), "key"))];
show("secret", array_map(fn($key) => str_contains($key, "hush"), $unlisted));
?>
--EXPECT--
edited: [9,2,20]
edited: [9,2,20]
edited: [4,2,20]
listed: [{"9/1h (not in force)":"a/2h","off":"a/2h"},1]
for a time: [true,20]
trial: [5,true,5,true,2]
gcra: [true,0,1,2]
secret: [[false]]
