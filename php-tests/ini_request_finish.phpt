--TEST--
ephpm_ratelimit_finish settles interleaved requests, each once
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/requests.inc";
[$first, $second] = [request("3/3600 concurrency=2"), request("3/3600 concurrency=2")];
echo json_encode(request("3/3600 concurrency=2")), "\n";
echo json_encode(array_map(ephpm_ratelimit_finish(...), [$first["ticket"], $first["ticket"], 0, -1])), "\n";
echo status("3/3600 concurrency=2"), "\n";

foreach (["fixed", "sliding", "gcra", "allowance"] as $policy) {
    foreach ([200, 302, 404, 200, 0, 200] as $status) {
        $answer = request("2/3600 $policy count_status=4xx name=$policy");
        echo $answer["status"] ?? (int)ephpm_ratelimit_finish($answer["ticket"], $status), " ";
    }
    echo "$policy\n";
}

echo "a request that outlasts its window refunds nothing: ";
// After two seconds the next window may have ended too.
echo within(2, function (int $run): int {
    $request = ["1/1 count_status=401", "10.0.0.$run"];
    $long = request(...$request);
    wait_until(fn() => status(...$request) === 200);
    ephpm_ratelimit_finish($long["ticket"], 200);
    return status(...$request);
}), "\n";

for ($i = 0; $i < 16384; $i++) {
    request("worker_time=1/60");
}
var_dump(ephpm_ratelimit_finish($second["ticket"]));
?>
--EXPECT--
{"status":429,"headers":{"Content-Type":"text\/plain; charset=utf-8","Cache-Control":"no-store","Retry-After":"1"},"body":"Too many requests at the same time. Please try again later.\n"}
[true,false,false,false]
200
1 1 1 1 1 429 fixed
1 1 1 1 1 429 sliding
1 1 1 1 1 429 gcra
1 1 1 1 1 429 allowance
a request that outlasts its window refunds nothing: 429
ephpm_kv: too many unfinished requests: call ephpm_ratelimit_finish() for each
bool(false)
