<?php
// What the limits without code add to a request. They act outside the script, so the sender measures the time.

declare(strict_types=1);

/** Values of EPHPM_RATELIMIT by title. None refuses a request. The first is the baseline. */
const REQUEST_LIMITS = [
    'off' => 'off',
    'no limit' => '',
    'one rule' => '1000000/60',
    'two rules' => '1000000/60 10000000/3600',
    'a rule for the day' => '10000000/day',
    'one rule, refunded by count_status' => '1000000/60 count_status=401',
    'one rule, with bans' => '1000000/60 ban=60',
    'concurrency' => 'concurrency=4',
    'worker_time' => 'worker_time=1000/60',
];

/** @return array<string, float> by title, the median microseconds of a request for an empty page */
function measure_request_limits(Side $side, int $rounds): array
{
    [$times, $titles] = [[], array_keys(REQUEST_LIMITS)];
    for ($turn = 0; $turn < 3 * VISITORS * $rounds; $turn++) {
        // A request also pays for the replication after the one before.
        shuffle($titles);
        foreach ($titles as $title) {
            $variables = ['REMOTE_ADDR' => '192.0.2.' . $turn % VISITORS, 'EPHPM_RATELIMIT' => REQUEST_LIMITS[$title]];
            $start = hrtime(true);
            $side->request([], $variables);
            $times[$title][] = (hrtime(true) - $start) / 1e3;
        }
    }
    return array_map(median(...), array_replace(REQUEST_LIMITS, $times));
}
