<?php
// Comparisons and their required ratios. Each row returns our figure and the peer's for one round.

declare(strict_types=1);

/** A comparison. */
final class Row
{
    /** @var list<float> */
    public array $ours = [];
    /** @var list<float> */
    public array $theirs = [];

    /**
     * @param Closure(): array{float, float} $measure our figure and the peer's, of one round
     * @param ?float $bar the required ratio (`$goal` is the desired one); null: the row is for information
     * @param bool $more whether more is better: a rate
     */
    public function __construct(
        public readonly string $what,
        public readonly string $unit,
        public readonly Closure $measure,
        public readonly ?float $bar = null,
        public readonly ?float $goal = null,
        public readonly bool $more = false,
    ) {
    }

    /**
     * Lets several rows share one measurement. It runs again when a row asks for its figure a second time.
     *
     * @param Closure(): list<mixed> $measure
     * @return Closure(int): mixed the figure at an index
     */
    public static function shared(Closure $measure): Closure
    {
        $unread = [];
        return static function (int $index) use ($measure, &$unread): mixed {
            $unread = isset($unread[$index]) ? $unread : $measure();
            $figure = $unread[$index];
            unset($unread[$index]);
            return $figure;
        };
    }

    public function round(): void
    {
        [$this->ours[], $this->theirs[]] = ($this->measure)();
    }

    /** @return list<float> */
    public function ratios(): array
    {
        return array_map(static fn(float $a, float $b): float => $a / $b, $this->ours, $this->theirs);
    }

    public function verdict(): string
    {
        $reaches = fn(?float $asked): bool => $asked !== null
            && ($this->more ? median($this->ratios()) >= $asked : median($this->ratios()) <= $asked);
        return match (true) {
            $this->bar === null => '',
            $reaches($this->goal) => 'goal',
            $reaches($this->bar) => 'yes',
            default => 'NO',
        };
    }
}

/** A cluster of hosts on loopback, each with a node process, as php-fpm has it; scripts attach to it. */
final class Cluster
{
    /** @var list<array> */
    public array $hosts = [];

    /** @param array<string, string|int> $settings more php.ini entries */
    public function __construct(Servers $servers, string $module, private int $count, array $settings = [])
    {
        for ($ports = []; count($ports) < $count;) {
            $ports = array_unique([...$ports, free_port()]);
        }
        $id = 'bench' . $ports[0];
        foreach ($ports as $port) {
            $this->hosts[] = [
                'extension' => $module, 'ephpm_kv.runtime' => 'process', 'ephpm_kv.role' => 'member', 'ephpm_kv.cluster_id' => $id,
                'ephpm_kv.bind' => "127.0.0.1:$port", 'ephpm_kv.node_id' => "$id-$port", 'ephpm_kv.timeout_ms' => 1000,
                'ephpm_kv.join' => implode(',', array_map(static fn(int $port): string => "127.0.0.1:$port", $ports)),
            ] + $settings + ['ephpm_kv.secret' => 'only-for-this-benchmark'];
        }
        foreach ($this->hosts as $host) {
            $servers->start([...php($host), __DIR__ . '/work.php', 'op=serve', "members=$count"]);
        }
    }

    /** @return list<int> the process ids of the nodes */
    public function nodes(): array
    {
        $node = fn(array $host): int => (int)numbers([...php($host), __DIR__ . '/work.php', "members=$this->count", 'op=node'])[0];
        return array_map($node, $this->hosts);
    }

    /** Figures of one measurement in a process of the first host. */
    public function work(string ...$arguments): array
    {
        return numbers([...php($this->hosts[0]), __DIR__ . '/work.php', "members=$this->count", ...$arguments]);
    }
}
