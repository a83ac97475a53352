--TEST--
A time zone that the system's tzdata lacks still limits
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

require __DIR__ . "/cluster.inc";

// With a folder of no zones, the system's own would be searched. This one has only UTC, as a fixed offset.
mkdir($folder = sys_get_temp_dir() . "/ephpm_kv-zones-" . bin2hex(random_bytes(6)));
file_put_contents("$folder/UTC", "TZif" . pack("x16N6", 0, 0, 0, 0, 1, 4) . pack("NCC", 0, 0, 0) . "UTC\0");
putenv("TZDIR=$folder");
$code = 'require "' . __DIR__ . '/requests.inc";
    $left = fn() => (new DateTime("tomorrow Asia/Kathmandu"))->getTimestamp() - time();
    wait_until(fn() => $left() > 40);
    echo passed(), " ";
    [$most, $wait, $least] = [$left() + 1, request()["headers"]["Retry-After"], $left()];
    var_dump($least <= $wait && $wait <= $most);';
$limit = ["ephpm_ratelimit.rules" => "3/day", "ephpm_ratelimit.timezone" => "Asia/Kathmandu"];
echo run($limit + ["date.timezone" => "Asia/Kathmandu", "ephpm_kv.socket" => "off"], $code);
unlink("$folder/UTC");
rmdir($folder);
?>
--EXPECT--
3 bool(true)
