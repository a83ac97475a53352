--TEST--
Each ban is longer than the one before, until the client is unblocked
--EXTENSIONS--
ephpm_kv
--INI--
error_log=/dev/null
--FILE--
<?php
require __DIR__ . "/requests.inc";
const LIMIT = "1/3600 ban=0.05,600 ban_after=2/60";
function go_over(): void
{
    echo request(LIMIT)["body"], request(LIMIT)["body"];
}
foreach ([1, 2] as $round) {
    echo status(LIMIT), "\n";
    go_over();
    wait_until(fn() => ephpm_ratelimit_bans() === []);
    go_over();
    [$ban] = ephpm_ratelimit_bans();
    echo "$ban[client], $ban[rule], ", round($ban["retry_after"], -2), "\n";
    ephpm_ratelimit_unblock("192.0.2.1");
}
foreach (range(1, 5) as $try) {
    request("concurrency=1 ban=600 ban_after=2/60");
}
echo json_encode(ephpm_ratelimit_bans());
?>
--EXPECT--
200
Too many requests. Please try again later.
You are blocked for a while. Please try again later.
Too many requests. Please try again later.
You are blocked for a while. Please try again later.
192.0.2.1, 0.05,600 after 2/60, 600
200
Too many requests. Please try again later.
You are blocked for a while. Please try again later.
Too many requests. Please try again later.
You are blocked for a while. Please try again later.
192.0.2.1, 0.05,600 after 2/60, 600
[]
