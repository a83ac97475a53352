<?php

declare(strict_types=1);

namespace Bench\Sites;

/** Requests each page of a site with each store in turn, and checks the responses. */
final class Comparison
{
    private const HOSTS = 3;
    /** Longer than the usual lag of copies. Hosts can have equal numbers of keys while copies are under way. */
    private const SETTLE_US = 30_000;
    /** All hosts share the processors, so one side's background work should end before the next side begins. */
    private const PAUSE_US = 12_000;

    /** @param array<string, Deployment> $deployments by store */
    public function __construct(private Site $site, private array $deployments)
    {
    }

    /** @return array<string, list<array<string, Response>>> by row, turn and store */
    public function measure(int $rounds): array
    {
        $rows = [];
        foreach ($this->site->pages() as $title => $page) {
            // This round fills OPcache on each host.
            $this->round($page, 0);
            for ($round = 0; $round < $rounds; $round++) {
                [$cold, $warm] = $this->round($page, $round);
                $rows["$title, warm"] = [...$rows["$title, warm"] ?? [], ...$warm];
                $rows["$title, cold"][] = $cold;
            }
        }
        foreach ($this->deployments as $deployment) {
            // Keys that expire later would lower the next site's counts.
            $deployment->flush(nextHost: 0);
            $degraded = $deployment->degradedAnswers();
            if ($degraded > 0) {
                $deployment->fail("$degraded answers were degraded");
            }
        }
        return $rows;
    }

    /**
     * @param array{path: string, isSignedIn: bool, shows: string} $page
     * @return array{array<string, Response>, list<array<string, Response>>} the cold turn, and a warm one for each host
     */
    private function round(array $page, int $round): array
    {
        $cached = array_diff_key($this->deployments, [Site::NO_STORE => true]);
        foreach ($cached as $deployment) {
            $deployment->flush(nextHost: $round);
        }
        $before = self::settle($cached);
        $cold = $this->turn($page);
        $after = self::settle($cached);
        $warm = array_map(fn(int $_): array => $this->turn($page), range(1, self::HOSTS));

        foreach ($cached as $store => $deployment) {
            if ($after[$store] <= $before[$store]) {
                $deployment->fail("{$page['path']} has added no key: $before[$store] before it, $after[$store] after");
            }
            foreach ($warm as $turn) {
                if (2 * $turn[$store]->figures['queries'] >= $cold[$store]->figures['queries']) {
                    $deployment->fail("a warm {$page['path']} makes at least half the queries of a cold one");
                }
            }
        }
        return [$cold, $warm];
    }

    /**
     * @param array<string, Deployment> $deployments
     * @return array<string, int> the number of keys by store
     */
    private static function settle(array $deployments): array
    {
        usleep(self::SETTLE_US);
        return array_map(static fn(Deployment $deployment): int => $deployment->settledKeys(), $deployments);
    }

    /**
     * @param array{path: string, isSignedIn: bool, shows: string} $page
     * @return array<string, Response> by store
     */
    private function turn(array $page): array
    {
        // The first side of a turn warms the processor's caches for the others.
        $order = array_values($this->deployments);
        shuffle($order);
        $responses = [];
        foreach ($order as $deployment) {
            $responses[$deployment->store] = $deployment->get($page['path'], $page['isSignedIn']);
            usleep(self::PAUSE_US);
        }
        $ours = $responses[OURS]->body;
        foreach ($this->deployments as $store => $deployment) {
            $body = $responses[$store]->body;
            if (!str_contains($body, $page['shows'])) {
                $deployment->fail("{$page['path']} does not show \"{$page['shows']}\"");
            }
            if ($body !== $ours) {
                $from = max(0, strspn($body ^ $ours, "\0") - 60);
                $excerpts = substr($body, $from, 160) . "\nours has:\n" . substr($ours, $from, 160);
                $deployment->fail("{$page['path']} differs from ours:\n$excerpts");
            }
        }
        return $responses;
    }
}
