--TEST--
No list or log shows a secret key, and its fingerprint stands for it
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.key=header:Authorization
ephpm_ratelimit.rules=2/hour
ephpm_ratelimit.ban=1h
--FILE--
<?php

require __DIR__ . "/requests.inc";
foreach (["hush", "Bearer hush|%:/=", str_repeat("hush", 99)] as $secret) {
    $passed = fn(string $limit = "ban=off") => passed($limit, more: ["HTTP_AUTHORIZATION" => $secret]);
    $passed("");
    $shown = ephpm_ratelimit_bans()[0]["client"];
    ephpm_ratelimit_change("pool", "3", $shown);
    $lists = json_encode([ephpm_ratelimit_top(), ephpm_ratelimit_bans(), ephpm_ratelimit_changes()]);
    show("shown", str_contains($lists, "hush"), ephpm_ratelimit_usage($secret)[0]["remaining"]);
    show("reset", ephpm_ratelimit_reset("request:2/3600:$shown"), $passed());
    show("blocked", ephpm_ratelimit_block($shown, 60), ephpm_ratelimit_reset_rule("pool", $shown), $passed());
    ephpm_ratelimit_unblock($shown);
    show("unblocked", ephpm_ratelimit_bans(), ephpm_ratelimit_clear_changes("pool", $shown), $passed());
}
wait_until(fn() => passed("1/20ms ban=off name=brief", more: ["HTTP_AUTHORIZATION" => "still"]) < 20);
wait_until(fn() => ephpm_ratelimit_usage("still")[0]["used"] === 0);
$key = current(preg_grep("/brief/", array_column(ephpm_ratelimit_top(), "key")));
show("without a count", ephpm_ratelimit_block($key, 60), status(more: ["HTTP_AUTHORIZATION" => "still"]));
?>
--EXPECTF--
ephpm_kv: ban of the client "secret-%x" for 1h: rule "pool", namespace "", mode enforce
shown: [false,1]
reset: [true,3]
blocked: [true,true,0]
unblocked: [[],1,2]
ephpm_kv: ban of the client "secret-%x" for 1h: rule "pool", namespace "", mode enforce
shown: [false,1]
reset: [true,3]
blocked: [true,true,0]
unblocked: [[],1,2]
ephpm_kv: ban of the client "secret-%x" for 1h: rule "pool", namespace "", mode enforce
shown: [false,1]
reset: [true,3]
blocked: [true,true,0]
unblocked: [[],1,2]
without a count: [true,429]
