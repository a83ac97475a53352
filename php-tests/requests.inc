<?php
require_once __DIR__ . "/time.inc";

/** Begins a request of a long-running server. */
function request(string $limit = "", string $from = "192.0.2.1", array $more = []): array
{
    return ephpm_ratelimit_request(["REMOTE_ADDR" => $from, "EPHPM_RATELIMIT" => $limit] + $more);
}

function status(mixed ...$arguments): int
{
    return request(...$arguments)["status"] ?? 200;
}

/** Makes twenty whole requests, and returns how many have run. */
function passed(string $limit = "", string $from = "192.0.2.1", array $more = [], int $status = 200): int
{
    for ($passed = $sent = 0; $sent < 20; $sent++) {
        $answer = request($limit, $from, $more);
        $passed += (int)($answer["status"] === null);
        ephpm_ratelimit_finish($answer["ticket"] ?? 0, $status);
    }
    return $passed;
}

function show(string $what, mixed ...$values): void
{
    echo "$what: ", json_encode($values, JSON_UNESCAPED_SLASHES), "\n";
}
