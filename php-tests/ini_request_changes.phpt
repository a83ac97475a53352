--TEST--
Changes at run time hold for their clients and their time, also in a full memory
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.rules=3/hour 99/month
ephpm_kv.memory=4M
error_log=/dev/null
--FILE--
<?php

require __DIR__ . "/requests.inc";
$used = fn(string $client) => array_column(ephpm_ratelimit_usage($client), "used", "rule");
show("raised", passed(), ephpm_ratelimit_change("pool/1h", "5/hour"), passed(), $used("192.0.2.1"));
ephpm_ratelimit_change("pool/1h", "7", "2001:db8::/32");
ephpm_ratelimit_change("pool/1h", "2", "2001:db8::1");
ephpm_ratelimit_change("all", "off", "192.0.2.9");
for ($i = 0; $i < 60_000; $i++) {
    ephpm_ratelimit("flood:$i", 5, 600);
}
ephpm_kv_flush_all();
ephpm_ratelimit_unblock("192.0.2.9");
show("full", ephpm_kv_info()["memory"]["limits"]["evictions"] > 0);
show("clients", ...array_map(fn($it) => passed("", $it), ["192.0.2.2", "2001:db8:1::", "2001:db8::2", "192.0.2.9"]));
show("listed", ephpm_ratelimit_usage("2001:db8:1::")[0]["limit"], array_column(ephpm_ratelimit_changes(), "client"));

ephpm_ratelimit_block("2001:db8::/32", 600);
show("reset", ephpm_ratelimit_reset_rule("pool/1h", "2001:db8::5"), $used("2001:db8::2"), status("", "2001:db8::2"));
$clear = ephpm_ratelimit_clear_changes(...);
show("cleared", $clear("pool/1h"), $clear(client: "192.0.2.9"), $clear(), passed("", "192.0.2.9"));
show("for a time", ephpm_ratelimit_change("pool/1h", "observe", ttl: 600), status("", "192.0.2.9"));
ephpm_ratelimit_change("pool/1h", "observe", ttl: 0.05);
wait_until(fn() => status("", "192.0.2.9") === 429);

$ready = "9/h concurrency=3 worker_time=1/h mode=off name=a";
show("ready", passed($ready), ephpm_ratelimit_change("a/concurrency", "1 enforce"), status($ready), status($ready));
ephpm_ratelimit_change("a/worker_time", "1.5m");
show("time", array_column(ephpm_ratelimit_rules(), "limit", "rule")["a/worker_time"]);
foreach ([["pool", "5"], ["a", "5/s"], ["a", "0"], ["a", "1,500"], ["a", "watch"]] as $arguments) {
    try {
        ephpm_ratelimit_change(...$arguments);
    } catch (ValueError $error) {
        echo explode(": ", $error->getMessage(), 3)[2], "\n";
    }
}
?>
--EXPECT--
raised: [3,true,2,{"pool/1h":5,"pool/month":5}]
full: [true]
clients: [5,7,2,20]
listed: [7,["192.0.2.9",null,"2001:db8::/32","2001:db8::/64"]]
reset: [true,{"pool/1h":0,"pool/month":2},429]
cleared: [1,1,2,3]
for a time: [true,200]
ready: [20,true,200,429]
time: [90]
"a", "a/concurrency", "a/worker_time", "pool/1h", "pool/month"
the rule's window is 1h, and only a reload changes it
an amount of 0 can mean none or any, so write off or a number from 1 on
it takes one amount and one mode
the modes are enforce, observe and off
