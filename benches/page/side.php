<?php
// One side of the comparison. Each side has its own hosts, so the kernel counts its work apart from the others'.

declare(strict_types=1);

final class Side
{
    public int $requests = 0;
    /** @var array<string, int> how often each part failed, missed a key or was degraded */
    public array $failures = [];

    /** @var list<Worker> neighbours in the list are on different hosts */
    private array $workers = [];
    /** @var list<int> all processes but the workers: php-fpm's masters, and the nodes or the server */
    private array $servers;
    /** @var list<int> one process of each host */
    private array $hostProcesses;
    /** @var list<int> visitors without a running request, so that no request waits for a session's lock */
    private array $idleVisitors;
    private int $sent = 0;

    /** @param list<string> $extensions the names of further ones */
    public static function ours(Network $network, Scenario $scenario, string $module, array $extensions = []): self
    {
        $hosts = $network->take($scenario->hosts);
        $settings = [
            'extension' => [...extension_files(...$extensions), $module],
            'session.save_handler' => 'ephpm_kv',
            'ephpm_kv.memory' => MEMORY_BYTES,
            'ephpm_kv.snapshot' => 'off',
            'ephpm_kv.log_level' => 'error',
        ];
        $cluster = [
            'ephpm_kv.join' => implode(',', array_column($hosts, 'address')),
            'ephpm_kv.secret' => bin2hex(random_bytes(32)),
        ];
        if (!$scenario->isPeak && !$scenario->isLimit) {
            // A slow call must count with its whole time, and not end as a degraded one.
            $cluster['ephpm_kv.timeout_ms'] = 1000;
        }
        if ($scenario->hosts > 10) {
            // So many nodes would keep a small machine busy with gossip.
            $cluster['ephpm_kv.gossip_interval_ms'] = 500;
        }
        $sockets = [];
        foreach ($hosts as $host) {
            $member = $scenario->hosts === 1 ? [] : $cluster + ['ephpm_kv.bind' => "$host->address:7400", 'ephpm_kv.node_id' => $host->name];
            $sockets[] = start_fpm($host, intdiv($scenario->workers, $scenario->hosts), $settings + $member);
        }
        return new self($scenario, $hosts, $sockets, ['hosts' => (string)$scenario->hosts]);
    }

    /** @param list<string> $extensions the names of further ones */
    public static function redis(Network $network, Scenario $scenario, string $program, array $extensions = []): self
    {
        [$server] = $network->take(1);
        $memory = ['--maxmemory', (string)MEMORY_BYTES, '--maxmemory-policy', 'allkeys-lru'];
        $server->start($program, '--bind', $server->address, '--protected-mode', 'no', '--save', '', '--dir', '/run', ...$memory);
        $settings = [
            'extension' => extension_files('igbinary', 'redis', ...$extensions),
            'session.save_handler' => 'redis',
            'session.save_path' => "tcp://$server->address:6379?persistent=1",
            'redis.session.locking_enabled' => 1,
        ];
        if ($scenario->comparesUses) {
            array_push($settings['extension'], ...extension_files('apcu'));
        }
        if ($scenario->isHeadline) {
            // The check would add a round trip to each request.
            $settings['redis.pconnect.echo_check_liveness'] = 0;
        }
        $hosts = $network->take($scenario->hosts);
        $sockets = array_map(static fn(NetworkHost $host): string => start_fpm($host, intdiv($scenario->workers, $scenario->hosts), $settings), $hosts);
        return new self($scenario, [$server, ...$hosts], $sockets, ['redis' => $server->address]);
    }

    /**
     * @param list<NetworkHost> $hosts
     * @param list<string> $sockets of php-fpm
     * @param array<string, string> $query tells the scripts which store they use
     */
    private function __construct(private Scenario $scenario, array $hosts, array $sockets, public readonly array $query)
    {
        for ($i = 0; $i < $scenario->workers; $i++) {
            $this->workers[] = new Worker($sockets[$i % count($sockets)], $query);
        }
        wait_for('the store', fn(): bool => !in_array(false, $this->onEachHost('is_ready'), true));
        $processes = array_map(static fn(NetworkHost $host): array => $host->processes(), $hosts);
        $this->hostProcesses = array_map(min(...), $processes);
        $this->servers = array_values(array_diff(array_merge(...$processes), $this->workerProcesses()));
        $this->idleVisitors = range(1, VISITORS);
    }

    public function hasAllowance(): bool
    {
        return $this->workers[0]->setup('has_allowance');
    }

    /** Successive turns are on different hosts. */
    public function worker(int $turn): Worker
    {
        return $this->workers[$turn % count($this->workers)];
    }

    /** @return list<int> */
    public function workerProcesses(): array
    {
        return array_column($this->workers, 'pid');
    }

    /** The microseconds that all processes of this side have used. */
    public function processorTime(): float
    {
        return array_sum(array_map(processor_time(...), [...$this->servers, ...$this->workerProcesses()])) / 1e3;
    }

    /** Connects each of our workers to each owner, as many pages would. A connection ends after 20 idle seconds. */
    public function connectToOwners(): void
    {
        array_walk($this->workers, static fn(Worker $worker) => $worker->setup('connect'));
    }

    public function fillMemory(): void
    {
        while (min($this->onEachHost('evictions')) === 0) {
            $this->onEachHost('fill');
        }
    }

    /** Creates the page's keys and the workers' connections. */
    public function warmUp(): void
    {
        $this->load(array_keys(PAGE_PARTS), 0.3);
        while ($this->requests < 4 * VISITORS) {
            $this->request(array_keys(PAGE_PARTS));
        }
        [$this->requests, $this->failures] = [0, []];
    }

    /**
     * Sends one request to the next worker.
     *
     * @param list<string> $parts
     * @param array<string, string> $variables further FastCGI parameters
     * @return array{times: array<string, float>, cpu: int, wakeups: int} the response of www/index.php
     */
    public function request(array $parts, array $variables = []): array
    {
        $worker = $this->worker($this->sent);
        $this->send($worker, $parts, $variables);
        return $this->receive($worker);
    }

    /**
     * Keeps all workers busy.
     *
     * @param list<string> $parts
     * @param ?Closure(array<string, mixed>): void $onResponse
     * @return array{rate: float, cpu: float} requests a second, and microseconds of all the side's processes for a request
     */
    public function load(array $parts, float $seconds, ?Closure $onResponse = null): array
    {
        [$usedBefore, $requestsBefore, $start] = [$this->processorTime(), $this->requests, hrtime(true)];
        foreach ($this->workers as $worker) {
            $this->send($worker, $parts);
        }
        for ($busy = array_column($this->workers, 'socket'); $busy !== [];) {
            [$answered, $none] = [$busy, null];
            stream_select($answered, $none, $none, 30) ?: throw new RuntimeException('no php-fpm worker answers');
            foreach (array_intersect_key($this->workers, $answered) as $index => $worker) {
                $response = $this->receive($worker);
                $onResponse && $onResponse($response);
                if (hrtime(true) < $start + $seconds * 1e9) {
                    $this->send($worker, $parts);
                } else {
                    unset($busy[$index]);
                }
            }
        }
        $count = $this->requests - $requestsBefore;
        return ['rate' => $count / (hrtime(true) - $start) * 1e9, 'cpu' => ($this->processorTime() - $usedBefore) / $count];
    }

    /**
     * Keeps all processors busy with pages that compute.
     *
     * @return array{rate: float, times: list<float>} pages a second, and each page's microseconds in the store
     */
    public function peak(): array
    {
        $times = [];
        $record = static function (array $response) use (&$times): void {
            $times[] = array_sum($response['times']) - $response['times']['compute'];
        };
        $rate = $this->load(PEAK_PARTS, PEAK_ROUND_SECONDS, $record)['rate'];
        return ['rate' => $rate, 'times' => $times];
    }

    /**
     * The totals so far. Workers report their processor time and wake-ups in their responses instead.
     *
     * @return array{cpu: float, wakeups: int, messages: int}
     */
    public function counters(): array
    {
        return [
            'cpu' => array_sum(array_map(processor_time(...), $this->servers)) / 1e3,
            'wakeups' => array_sum(array_map(voluntary_switches(...), $this->servers)),
            'messages' => array_sum(array_map(data_segments_sent(...), $this->hostProcesses)),
        ];
    }

    /** @return list<mixed> the results of an action of www/setup.php */
    public function onEachHost(string $action): array
    {
        return array_map(static fn(Worker $worker): mixed => $worker->setup($action), array_slice($this->workers, 0, $this->scenario->hosts));
    }

    /**
     * @param list<string> $parts
     * @param array<string, string> $variables
     */
    private function send(Worker $worker, array $parts, array $variables = []): void
    {
        [$visitor, $number] = [array_shift($this->idleVisitors), $this->sent++];
        // With full memory each write has a new key, so that the store must evict for it.
        $fragment = $this->scenario->isFull ? $number : $visitor;
        $worker->send('index.php', ['parts' => $parts, 'visitor' => $visitor, 'number' => $number, 'fragment' => $fragment], $variables);
    }

    /** @return array<string, mixed> */
    private function receive(Worker $worker): array
    {
        $response = $worker->receive();
        $this->idleVisitors[] = $response['visitor'];
        $this->requests++;
        foreach ($response['failed'] as $part) {
            $this->failures[$part] = ($this->failures[$part] ?? 0) + 1;
        }
        return $response;
    }
}

/** How often the threads of a process have gone to sleep. */
function voluntary_switches(int $pid): int
{
    $statuses = implode(array_map(file_get_contents(...), glob("/proc/$pid/task/*/status")));
    preg_match_all('/^voluntary_ctxt_switches:\s+(\d+)/m', $statuses, $found);
    return array_sum($found[1]);
}

/** The TCP segments with data that the network namespace of a process has sent, without retransmissions. */
function data_segments_sent(int $pid): int
{
    [$names, $values] = array_values(preg_grep('/^TcpExt:/', file("/proc/$pid/net/netstat", FILE_IGNORE_NEW_LINES)));
    return (int)array_combine(explode(' ', $names), explode(' ', $values))['TCPOrigDataSent'];
}
