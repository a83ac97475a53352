<?php
/** Begins a request of a long-running server. */
function request(string $limit = "", string $from = "192.0.2.1", array $more = []): array
{
    return ephpm_ratelimit_request(["REMOTE_ADDR" => $from, "EPHPM_RATELIMIT" => $limit] + $more);
}

function status(mixed ...$arguments): int
{
    return request(...$arguments)["status"] ?? 200;
}

function wait_until(callable $holds): void
{
    for ($deadline = time() + 20; !$holds(); usleep(5000)) {
        time() < $deadline || exit("timed out\n");
    }
}
