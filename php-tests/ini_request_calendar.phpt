--TEST--
Windows of a day or month end with the calendar in UTC; the headers show the strictest rule
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.limit=2
ephpm_ratelimit.window=day
ephpm_ratelimit.rules=9/60 5/month
date.timezone=UTC
--FILE--
<?php
require __DIR__ . "/requests.inc";
wait_until(fn() => strtotime("tomorrow") - time() > 30);
foreach (["" => "tomorrow", "2/month" => "midnight first day of next month"] as $limit => $end) {
    echo request($limit)["headers"]["RateLimit"], " ", status($limit), "\n";
    // The store's clock is up to a tick behind.
    [$most, $wait, $least] = [ceil(strtotime($end) - microtime(true) + 0.02), request($limit)["headers"]["Retry-After"], strtotime($end) - time()];
    var_dump($least <= $wait && $wait <= $most);
}
$waits = array_column(ephpm_ratelimit_top(), "retry_after", "key");
var_dump($waits["request:2/day " . date("Y-m-d") . ":192.0.2.1"] < strtotime("tomorrow") - time() + 65);
?>
--EXPECTF--
"2/day";r=1;t=%d 200
bool(true)
"2/month";r=1;t=%d 200
bool(true)
bool(true)
