--TEST--
ephpm_ratelimit_bans lists a block until ephpm_ratelimit_unblock lifts it
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
$withParts = "request:5/60:2001:db8::/64|anne";
foreach (["192.0.2.7", "10.1.2.3/8", "2001:DB8::7", "anne", $withParts, "10.0.0.0/33"] as $client) {
    try {
        ephpm_ratelimit_block($client, 600);
        [$ban] = ephpm_ratelimit_bans();
        echo $ban["client"], " ", round($ban["retry_after"], -2), " ", ephpm_ratelimit_unblock($client), " ", count(ephpm_ratelimit_bans()), "\n";
    } catch (ValueError $error) {
        echo $error->getMessage(), "\n";
    }
}
?>
--EXPECT--
192.0.2.7 600 1 0
10.0.0.0/8 600 1 0
2001:db8::/64 600 1 0
anne 600 1 0
2001:db8::/64|anne 600 1 0
ephpm_ratelimit_block(): Argument #1 ($client) must have a valid prefix length after the slash
