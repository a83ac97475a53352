--TEST--
ephpm_ratelimit_request applies the limit of php.ini, or that of EPHPM_RATELIMIT
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.limit=1
ephpm_ratelimit.window=3600
ephpm_ratelimit.status=503
--FILE--
<?php
$address = "192.0.2.1";
$client = ["REMOTE_ADDR" => &$address, "SERVER_PORT" => 80, 7 => [], "HTTP_X_FORWARDED_FOR" => null];
echo json_encode(ephpm_ratelimit_request($client)), "\n";
echo json_encode(ephpm_ratelimit_request($client)), "\n";
echo ephpm_ratelimit_top()[0]["key"], "\n";
foreach (["off", "5/60 name=login", "many"] as $limit) {
    echo json_encode(ephpm_ratelimit_request($client + ["EPHPM_RATELIMIT" => $limit])), "\n";
}
foreach ([[], ["REMOTE_ADDR" => ""], ["REMOTE_ADDR" => 1]] as $noClient) {
    echo json_encode(ephpm_ratelimit_request($noClient)), "\n";
}
?>
--EXPECTF--
{"status":null,"headers":{"RateLimit-Policy":"\"1\/3600\";q=1;w=3600","RateLimit":"\"1\/3600\";r=0;t=%d"},"body":""}
{"status":503,"headers":{"Content-Type":"text\/plain; charset=utf-8","Cache-Control":"no-store","RateLimit-Policy":"\"1\/3600\";q=1;w=3600","RateLimit":"\"1\/3600\";r=0;t=%d","Retry-After":"%d"},"body":"Too many requests. Please try again later.\n"}
request:1/3600:192.0.2.1
{"status":null,"headers":[],"body":""}
{"status":null,"headers":{"RateLimit-Policy":"\"login\";q=5;w=60","RateLimit":"\"login\";r=4;t=%d"},"body":""}
ephpm_kv: requests are not limited: EPHPM_RATELIMIT: "many" is not allowed (%s)
{"status":null,"headers":[],"body":""}
{"status":null,"headers":[],"body":""}
{"status":null,"headers":[],"body":""}
{"status":null,"headers":[],"body":""}
