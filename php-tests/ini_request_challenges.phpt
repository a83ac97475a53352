--TEST--
A challenge counts as a failure if the request had input, until the client sends its credentials
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_ratelimit.rules=3/hour
ephpm_ratelimit.count_status=401
--FILE--
<?php

require __DIR__ . "/requests.inc";

function answered(string $from, array $more, int $status = 401): int
{
    $answer = request("", $from, $more);
    ephpm_ratelimit_finish($answer["ticket"] ?? 0, $status, "Basic realm=a");
    return $answer["status"] ?? $status;
}

$times = fn(int $count, callable $send) => array_map($send, range(1, $count));
$password = ["HTTP_AUTHORIZATION" => "Basic YTpi"];
show("no input", ...$times(4, fn() => answered("192.0.2.1", ["CONTENT_LENGTH" => "0"])));
$inputs = ["CONTENT_LENGTH" => "9", "QUERY_STRING" => "secret=a", "HTTP_TRANSFER_ENCODING" => "chunked"];
foreach (array_keys($inputs) as $at => $name) {
    show($name, ...$times(4, fn() => answered("192.0.3.$at", [$name => $inputs[$name]])));
}
$login = fn(string $from, int $status) => [answered($from, $inputs), answered($from, $inputs + $password, $status)];
show("right password", ...$times(4, fn() => $login("192.0.2.2", 200)));
show("wrong password", ...$times(4, fn() => $login("192.0.2.3", 401)));
$times(3, fn() => answered("192.0.2.4", $inputs));
show("three at once", ...$times(3, fn() => answered("192.0.2.4", $inputs + $password, 200)));
$others = [
    "another page" => [["REQUEST_URI" => "/other"], 200],
    "another method" => [["REQUEST_METHOD" => "DELETE"], 405],
    "malformed" => [[], 400],
];
foreach (array_keys($others) as $at => $name) {
    [$more, $status] = $others[$name];
    $guess = fn() => [answered("192.0.4.$at", $inputs), answered("192.0.4.$at", $more + $password, $status)][0];
    show($name, ...$times(4, $guess));
}
?>
--EXPECT--
no input: [401,401,401,401]
CONTENT_LENGTH: [401,401,401,429]
QUERY_STRING: [401,401,401,429]
HTTP_TRANSFER_ENCODING: [401,401,401,429]
right password: [[401,200],[401,200],[401,200],[401,200]]
wrong password: [[401,401],[401,401],[401,401],[429,429]]
three at once: [200,200,200]
another page: [401,401,401,429]
another method: [401,401,401,429]
malformed: [401,401,401,429]
