--TEST--
ephpm_ratelimit_block refuses an address, a network or a key, also after a flood
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.key=ip,header:X-Key
ephpm_ratelimit.exclude=10.9.9.9
ephpm_kv.memory=4M
error_log=/dev/null
--FILE--
<?php
require __DIR__ . "/requests.inc";
foreach ([
    ["::ffff:192.0.2.7", "192.0.2.7", ""],
    ["10.1.2.3/8", "10.200.0.1", ""],
    ["2001:DB8::7", "2001:db8::8", ""],
    ["2001:DB8:0::/32", "2001:db8:5::1", ""],
    ["a|b", "192.0.2.1", "a|b"],
    ["request:5/60 login:192.0.2.1|k", "192.0.2.1", "k"],
] as [$client, $from, $key]) {
    ephpm_ratelimit_block($client, 600);
    echo ephpm_ratelimit_bans()[0]["client"], " ", status("", $from, ["HTTP_X_KEY" => $key]), " ";
    echo status(), " ", status("off", $from), " ", status("", "10.9.9.9"), " ";
    echo ephpm_ratelimit_unblock($client), " ", status("", $from, ["HTTP_X_KEY" => $key]), "\n";
}
foreach ([["", 1], ["a", 0], ["10.0.0.0/33", 1]] as $arguments) {
    try {
        ephpm_ratelimit_block(...$arguments);
    } catch (ValueError $error) {
        echo $error->getMessage(), "\n";
    }
}
ephpm_ratelimit_block("192.0.2.0/24", 600);
ephpm_ratelimit_block("198.51.100.1", 0.05);
wait_until(fn() => status("concurrency=1", "198.51.100.1") === 200);
array_map(fn() => request("1/600 ban=600 ban_after=1/60", "198.51.100.2"), [1, 2]);
for ($i = 0; $i < 100_000; $i++) {
    ephpm_ratelimit("flood:$i", 5, 600);
}
ephpm_kv_flush_all();
echo ephpm_ratelimit_peek("flood:0", 5, 600)["remaining"], " ", status(), " ", status("concurrency=1", "198.51.100.1"), " ";
echo json_encode([ephpm_ratelimit_block("late", 600), count(ephpm_ratelimit_bans())]);
?>
--EXPECTF--
192.0.2.7 429 200 200 200 1 200
10.0.0.0/8 429 200 200 200 1 200
2001:db8::/64 429 200 200 200 1 200
2001:db8::/32 429 200 200 200 1 200
secret-%x 429 200 200 200 1 200
192.0.2.1|secret-%x 429 200 200 200 1 200
ephpm_ratelimit_block(): Argument #1 ($client) %s empty
ephpm_ratelimit_block(): Argument #2 ($seconds) must be greater than 0
ephpm_ratelimit_block(): Argument #1 ($client) must have a valid prefix length after the slash
5 429 429 [true,3]
