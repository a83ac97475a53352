<?php

declare(strict_types=1);

namespace Bench;

use Network;
use RuntimeException;
use Scenario;
use Side;

/** Measures the page in each use of the two stores. */
final class Uses
{
    private const PAGES_IN_A_ROUND = 40;
    /** A multiple of each number of hosts. */
    private const COUNTED_PAGES = 120;
    /** All pages of a use of Redis make the same calls. */
    private const COUNTED_REDIS_PAGES = 10;
    /** All hosts share the processors, so the copies of one page should have left before the next. */
    private const PAUSE_US_PER_HOST = 1_000;
    /** Our last batches must not slow down the next use. */
    private const SETTLE_US = 60_000;
    /** Far longer than the work of a part, so its time tells its round trips. */
    private const LONG_ROUND_TRIP_US = 5_000;

    /** @var array<string, array<string, list<list<int|float>>>> by metric, use, page and job */
    private array $samples = [];
    /** @var array<string, array<string, list<int|float>>> of a page, by metric, use and round */
    private array $costs = [];

    public function __construct(
        private Scenario $scenario,
        private Network $network,
        private Side $ours,
        private Side $redis,
    ) {
    }

    /** @return array<string, mixed> the result that UsesReport takes */
    public function measure(int $rounds): array
    {
        $this->warmUp();
        [$stolenBefore, $allBefore] = stolen_and_all_ticks();
        $roundTrips = [];
        while (count($roundTrips) < $rounds) {
            $this->connect();
            $this->network->calibrate();
            $roundTrips[] = $this->network->roundTrip();
            foreach (self::all() as $use => $parts) {
                $this->time($use, $parts);
            }
        }
        [$stolen, $all] = stolen_and_all_ticks();
        $this->connect();
        foreach (self::all() as $use => $parts) {
            $this->countByTrace($use, $parts);
        }
        if ($this->scenario->isDelayed) {
            $this->countByClock();
        }
        return [
            'samples' => $this->samples,
            'costs' => $this->costs,
            'round_trip' => $this->scenario->checkedRoundTrip(median($roundTrips)),
            'steal_percent' => 100 * ($stolen - $stolenBefore) / max(1, $all - $allBefore),
            'failures' => array_filter([OURS => $this->ours->failures, 'Redis' => $this->redis->failures]),
        ];
    }

    /** Each visitor gets a session, and each host reads the large values often enough to keep them. */
    private function warmUp(): void
    {
        $this->ours->request(['small', 'large']);
        $this->redis->request(['small', 'large']);
        $this->connect();
        foreach (self::all() as $use => $parts) {
            for ($page = 0; $page < VISITORS; $page++) {
                $this->sideOf($use)->request($parts);
            }
        }
        $this->ours->failures = $this->redis->failures = [];
    }

    private function connect(): void
    {
        $this->ours->connectToOwners();
        usleep(self::SETTLE_US);
    }

    /** @param list<string> $parts */
    private function time(string $use, array $parts): void
    {
        $side = $this->sideOf($use);
        $before = $side->counters();
        $inWorkers = 0;
        for ($page = 0; $page < self::PAGES_IN_A_ROUND; $page++) {
            $response = $side->request($parts);
            $this->samples['time'][$use][] = array_values($response['times']);
            $inWorkers += $response['cpu'];
            usleep(self::PAUSE_US_PER_HOST * $this->scenario->hosts);
        }
        usleep(self::SETTLE_US);
        $after = $side->counters();
        $this->costs['cpu'][$use][] = ($after['cpu'] - $before['cpu'] + $inWorkers) / self::PAGES_IN_A_ROUND;
        $this->costs['messages'][$use][] = ($after['messages'] - $before['messages']) / self::PAGES_IN_A_ROUND;
    }

    /** @param list<string> $parts */
    private function countByTrace(string $use, array $parts): void
    {
        $side = $this->sideOf($use);
        $pages = $side === $this->ours ? self::COUNTED_PAGES : self::COUNTED_REDIS_PAGES;
        $waits = Trace::waits($side->workerProcesses(), static function () use ($side, $parts, $pages): void {
            for ($page = 0; $page < $pages; $page++) {
                $side->request($parts, ['TRACED' => '1']);
            }
        });
        if (count($waits) !== $pages * count(JOBS)) {
            throw new RuntimeException("the trace of \"$use\" is incomplete");
        }
        foreach (['trips', 'answers', 'detours'] as $metric) {
            $this->samples[$metric][$use] = array_chunk(array_column($waits, $metric), count(JOBS));
        }
    }

    /** Unlike a trace, this includes the round trips that an owner makes before it answers. */
    private function countByClock(): void
    {
        $this->connect();
        $this->network->delayBy(self::LONG_ROUND_TRIP_US);
        $trips = static fn(float $time): float => floor($time / self::LONG_ROUND_TRIP_US);
        for ($page = 0; $page < self::COUNTED_PAGES; $page++) {
            $times = $this->ours->request(OUR_USES[OURS_TUNED])['times'];
            $this->samples['clock'][OURS_TUNED][] = array_map($trips, array_values($times));
        }
    }

    /** @return array<string, list<string>> the parts by use */
    private static function all(): array
    {
        /** @var array<string, list<string>> */
        return OUR_USES + REDIS_USES;
    }

    private function sideOf(string $use): Side
    {
        return array_key_exists($use, OUR_USES) ? $this->ours : $this->redis;
    }
}
