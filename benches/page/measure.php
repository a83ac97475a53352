<?php
// The rounds of a scenario: times, costs, and throughput.

declare(strict_types=1);

final class Measurement
{
    private const PAGE_SECONDS = 1.0;
    private const EXTRAS_SECONDS = 0.3;
    private const LOAD_SECONDS = 0.35;
    /** With SETTLE_US a multiple of 100 ms, the period of our gossip and of Redis' timer. */
    private const BLOCK_SECONDS = 0.27;
    /** The nodes still replicate after the last request. */
    private const SETTLE_US = 30_000;
    /** Lets all processes fall asleep between two requests. */
    private const PAUSE_US = 1_000;

    /** @var array<string, array<string, array<string, list<float>>>> by metric, part and side */
    public array $samples = [];

    /**
     * @param array<string, Side> $sides
     * @param list<string> $extras the parts outside the page
     */
    public function __construct(private array $sides, private array $extras)
    {
    }

    public function round(): void
    {
        $this->measureTimes();
        $this->measureCosts();
        $this->measureLoad();
    }

    private function measureTimes(): void
    {
        $pages = $this->takeTurns(array_keys(PAGE_PARTS), self::PAGE_SECONDS);
        $extras = $this->takeTurns($this->extras, self::EXTRAS_SECONDS);
        foreach (array_keys($this->sides) as $name) {
            foreach ([...$pages[$name], ...$extras[$name]] as $response) {
                foreach ($response['times'] as $part => $time) {
                    $this->samples['time'][$part][$name][] = $time;
                }
            }
            foreach ($pages[$name] as $response) {
                $this->samples['time'][WHOLE_PAGE][$name][] = array_sum($response['times']);
            }
        }
    }

    /** Runs each part alone, because the work that the nodes do after a call cannot be told apart within a page. */
    private function measureCosts(): void
    {
        usleep(self::SETTLE_US);
        $idleRates = $this->idleRates();
        $emptyPage = $this->costOfRequest([], $idleRates);
        foreach ([WHOLE_PAGE, ...array_keys(PAGE_PARTS), ...$this->extras] as $part) {
            foreach ($this->costOfRequest($part === WHOLE_PAGE ? array_keys(PAGE_PARTS) : [$part], $idleRates) as $name => $costs) {
                foreach ($costs as $metric => $cost) {
                    $this->samples[$metric][$part][$name][] = $cost - $emptyPage[$name][$metric];
                }
            }
        }
    }

    private function measureLoad(): void
    {
        foreach ($this->sides as $name => $side) {
            foreach ($side->load(array_keys(PAGE_PARTS), self::LOAD_SECONDS) as $metric => $value) {
                $this->samples["load_$metric"][WHOLE_PAGE][$name][] = $value;
            }
            usleep(self::SETTLE_US);
        }
    }

    /** @return array<string, array<string, float>> the growth of the counters in a nanosecond, by side and metric */
    private function idleRates(): array
    {
        [$start, $before, $rates] = [hrtime(true), $this->counters(), []];
        usleep((int)(self::BLOCK_SECONDS * 1e6) + self::SETTLE_US);
        $elapsed = hrtime(true) - $start;
        foreach ($this->counters() as $name => $counters) {
            foreach ($counters as $metric => $total) {
                $rates[$name][$metric] = ($total - $before[$name][$metric]) / $elapsed;
            }
        }
        return $rates;
    }

    /**
     * @param list<string> $parts
     * @param array<string, array<string, float>> $idleRates
     * @return array<string, array<string, float>> the means of a block of requests, by side and metric
     */
    private function costOfRequest(array $parts, array $idleRates): array
    {
        [$start, $before, $costs] = [hrtime(true), $this->counters(), []];
        $responses = $this->shareTime($parts, self::BLOCK_SECONDS);
        usleep(self::SETTLE_US);
        $elapsed = hrtime(true) - $start;
        foreach ($this->counters() as $name => $counters) {
            foreach ($counters as $metric => $total) {
                $aboveIdle = $total - $before[$name][$metric] - $idleRates[$name][$metric] * $elapsed;
                $inWorkers = array_sum(array_column($responses[$name], $metric));
                $costs[$name][$metric] = ($aboveIdle + $inWorkers) / count($responses[$name]);
            }
        }
        return $costs;
    }

    /** @return array<string, array<string, int|float>> by side and metric */
    private function counters(): array
    {
        return array_map(static fn(Side $side): array => $side->counters(), $this->sides);
    }

    /**
     * @param list<string> $parts
     * @return array<string, list<array<string, mixed>>> the responses by side
     */
    private function takeTurns(array $parts, float $seconds): array
    {
        [$names, $responses, $end] = [array_keys($this->sides), [], hrtime(true) + $seconds * 1e9];
        do {
            foreach ($names as $name) {
                $responses[$name][] = $this->sides[$name]->request($parts);
                usleep(self::PAUSE_US);
            }
            // The other sides swap places, so that each follows ours equally often.
            $names = [$names[0], ...array_reverse(array_slice($names, 1))];
        } while (hrtime(true) < $end);
        return $responses;
    }

    /**
     * Gives each turn to the side that has had the least time. In strict turns a slow side would leave a fast one so few
     * requests that the noise of its idle nodes would hide their cost.
     *
     * @param list<string> $parts
     * @return array<string, list<array<string, mixed>>> the responses by side
     */
    private function shareTime(array $parts, float $seconds): array
    {
        [$spent, $responses] = [array_fill_keys(array_keys($this->sides), 0), []];
        while (array_sum($spent) < $seconds * 1e9 || min($spent) === 0) {
            [$name, $start] = [array_search(min($spent), $spent, true), hrtime(true)];
            $responses[$name][] = $this->sides[$name]->request($parts);
            usleep(self::PAUSE_US);
            $spent[$name] += hrtime(true) - $start;
        }
        return $responses;
    }
}

/** @return array{int, int} the clock ticks that a hypervisor has taken from all processors, and all their ticks */
function stolen_and_all_ticks(): array
{
    $ticks = sscanf(file_get_contents('/proc/stat'), 'cpu %d %d %d %d %d %d %d %d');
    return [$ticks[7], array_sum($ticks)];
}
