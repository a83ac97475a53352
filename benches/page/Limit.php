<?php

declare(strict_types=1);

namespace Bench;

use Network;
use Scenario;
use Side;

/** Measures the README's example, one `ephpm_kv_incr_ttl()` for each request, against a stored script of Redis. */
final class Limit
{
    private const LOAD_NS = 1_500_000_000;
    private const PAGES_IN_A_ROUND = 200;
    private const PAUSE_US = 2_000;
    /** The nodes still replicate after the last call. */
    private const SETTLE_US = 200_000;
    private const METRICS = [
        'time' => 'a call in a page, us',
        'rate' => 'calls a second',
        'cpu' => 'processor time of a call, us',
    ];

    /** @var array<string, array<string, list<float>>> by metric and side */
    private array $samples = [];
    private int $failures = 0;

    public function __construct(private Scenario $scenario, private Network $network)
    {
    }

    /**
     * @param array<string, Side> $sides ours, and then Redis
     * @return array{samples: array<string, array<string, list<float>>>, failures: int}
     */
    public function measure(array $sides, int $rounds): array
    {
        // This round makes the connections, and most of the counters. Only its failures count.
        foreach ($sides as $name => $side) {
            $this->load($side, $name);
        }
        $this->samples = $roundTrips = [];
        for ($round = 0; $round < $rounds; $round++) {
            $this->network->calibrate();
            $roundTrips[] = $this->network->roundTrip();
            foreach ($sides as $name => $side) {
                $this->load($side, $name);
            }
            for ($page = 0; $page < self::PAGES_IN_A_ROUND; $page++) {
                foreach ($sides as $name => $side) {
                    $side->worker($page)->send('limit.php', ['ns' => 0]);
                    $this->samples['time'][$name][] = $this->receive($side, $page)['time'];
                    usleep(self::PAUSE_US);
                }
            }
        }
        $this->scenario->checkedRoundTrip(median($roundTrips));
        return ['samples' => $this->samples, 'failures' => $this->failures];
    }

    /** @param array<string, array{samples: array<string, array<string, list<float>>>, failures: int}> $results by title */
    public static function summary(array $results): string
    {
        $rows = [];
        foreach ($results as $title => ['samples' => $samples, 'failures' => $failures]) {
            $cell = static function (string $metric) use ($samples): string {
                [$ours, $redis] = array_map(median(...), array_values($samples[$metric]));
                return sprintf('%s (%s and %s)', ratio($ours, $redis), number_format($ours), number_format($redis));
            };
            $rows[] = [$title, ...array_map($cell, array_keys(self::METRICS)), (string)$failures];
        }
        $headings = ['ours / Redis (ours and Redis)', ...array_values(self::METRICS), 'degraded or failed'];
        return $rows === [] ? '' : "\n## One count for each request\n" . markdown_table($headings, $rows);
    }

    /** All workers count without a pause. */
    private function load(Side $side, string $name): void
    {
        $before = $side->processorTime();
        $turns = array_keys($side->workerProcesses());
        foreach ($turns as $turn) {
            $side->worker($turn)->send('limit.php', ['ns' => self::LOAD_NS]);
        }
        $calls = array_sum(array_map(fn(int $turn): int => $this->receive($side, $turn)['calls'], $turns));
        usleep(self::SETTLE_US);
        $this->samples['rate'][$name][] = $calls / (self::LOAD_NS / 1e9);
        $this->samples['cpu'][$name][] = ($side->processorTime() - $before) / $calls;
    }

    /** @return array{calls: int, failures: int, time: float} */
    private function receive(Side $side, int $turn): array
    {
        /** @var array{calls: int, failures: int, time: float} $response */
        $response = $side->worker($turn)->receive();
        $this->failures += $response['failures'];
        return $response;
    }
}
