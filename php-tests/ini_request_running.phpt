--TEST--
count_status: requests that still run cause no ban, and failures do
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/requests.inc";
const LIMIT = "2/300 count_status=401 ban=600 ban_after=3/60";
foreach ([200, 401] as $status) {
    $running = [request(LIMIT), request(LIMIT)];
    echo implode(array_map(fn() => request(LIMIT)["headers"]["Retry-After"], range(1, 6))), " ", count(ephpm_ratelimit_bans()), "\n";
    array_map(fn($answer) => ephpm_ratelimit_finish($answer["ticket"], $status), $running);
}
echo implode(" ", array_map(fn() => round(request(LIMIT)["headers"]["Retry-After"], -2), range(1, 4))), "\n";
?>
--EXPECT--
111111 0
111111 0
ephpm_kv: ban of the client "192.0.2.1" for 10m: rule "2/300 status=401", namespace "", mode enforce
300 300 600 600
