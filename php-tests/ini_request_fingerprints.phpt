--TEST--
A fingerprint stands for one client, whatever text that has chosen
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.key=header:X-Key
ephpm_ratelimit.rules=2/hour
--FILE--
<?php

require __DIR__ . "/requests.inc";
$passed = fn(string $key) => passed(more: ["HTTP_X_KEY" => $key]);
$shown = fn(string $key) => "secret-" . substr(hash("sha256", $key), 0, 16);
$passed("Bearer anne");
foreach (["r...", "B...", "Bearer", "request:2/3600:Bearer anne", $shown("Bearer anne"), "10.0.0.1/99"] as $key) {
    $passed($key);
    $lift = fn($head) => [ephpm_ratelimit_unblock($head . $shown($key)), $passed($key)];
    $lifted = array_map($lift, ["", "request:2/3600:"]);
    show("lifted", $lifted, ephpm_ratelimit_usage($shown($key))[0]["used"], $passed("Bearer anne"));
}
$left = fn(string $client) => ephpm_ratelimit_peek("request:2/3600:$client", 2, 3600)["remaining"];
show("peeked", $left("Bearer anne"), $left($shown("Bearer anne")), $left($shown("Bearer bob")));
foreach (["secret-0123456789abcdef", $shown("Bearer anne")] as $key) {
    ephpm_ratelimit_block($key, 600);
    $isBlocked = ephpm_ratelimit_usage($shown($key))[0]["blocked_for"] > 0;
    show("blocked", $isBlocked, $passed($key), ephpm_ratelimit_unblock($key) > 0, $passed($key));
}
?>
--EXPECT--
lifted: [[[1,2],[1,2]],2,0]
lifted: [[[1,2],[1,2]],2,0]
lifted: [[[1,2],[1,2]],2,0]
lifted: [[[1,2],[1,2]],2,0]
lifted: [[[1,2],[1,2]],2,0]
lifted: [[[1,2],[1,2]],2,0]
peeked: [0,0,2]
blocked: [true,0,true,2]
blocked: [true,0,true,2]
