<?php
// Hosts as network namespaces, joined by a bridge or by a relay that delays packets.

declare(strict_types=1);

function run(string ...$command): void
{
    proc_close(proc_open($command, [], $pipes)) === 0 || throw new RuntimeException(implode(' ', $command) . ' failed');
}

/** Returns the first result of `$attempt` that is not false. */
function wait_for(string $what, Closure $attempt): mixed
{
    for ($deadline = time() + 90; ($result = $attempt()) === false; usleep(10_000)) {
        time() < $deadline || throw new RuntimeException("timed out waiting for $what");
    }
    return $result;
}

/**
 * Runs a scenario as the first process of new namespaces. If that process or this one ends, even by SIGKILL, the kernel
 * removes the scenario's processes, links and files.
 *
 * @return mixed the JSON that the script prints, or null if it fails
 */
function run_isolated(string $script, string $module, Scenario $scenario, int $rounds): mixed
{
    $isolate = ['setpriv', '--pdeathsig', 'KILL', 'unshare', '--pid', '--kill-child', '--mount-proc', '--net'];
    $command = [...$isolate, ...php([]), $script, $module, $scenario->name, (string)$rounds];
    $process = proc_open($command, [['file', '/dev/null', 'r'], ['pipe', 'w']], $pipes);
    $output = stream_get_contents($pipes[1]);
    return proc_close($process) === 0 ? json_decode($output, true, flags: JSON_THROW_ON_ERROR) : null;
}

/**
 * Gives a script of run_isolated() a deadline and an empty /run.
 *
 * @return array{string, Scenario, int} the module, the scenario and the rounds
 */
function begin_isolated(): array
{
    // Outside those namespaces, the script would change the machine's own mounts and links.
    getmypid() === 1 || throw new LogicException('only run_isolated() may start this script');
    [, $module, $scenario, $rounds] = $_SERVER['argv'];
    pcntl_async_signals(true);
    pcntl_signal(SIGALRM, static fn() => throw new RuntimeException('the scenario timed out'), false);
    pcntl_alarm(120 + 20 * (int)$rounds);
    run('mount', '-t', 'tmpfs', '-o', 'mode=755', 'tmpfs', '/run');
    return [$module, new Scenario($scenario), (int)$rounds];
}

final class NetworkHost
{
    /** The name of its namespace and of its link. */
    public readonly string $name;
    public readonly string $address;

    /** @param list<string> $launcher a command that runs each server */
    public function __construct(int $number, private array $launcher)
    {
        $this->name = "host$number";
        $this->address = "192.0.2.$number";
    }

    /** @return list<string> a command that runs the given one on this host */
    public function command(string ...$command): array
    {
        return ['nsenter', "--net=/run/netns/$this->name", ...$command];
    }

    /** Starts a server, which ends with the scenario's PID namespace. */
    public function start(string ...$command): void
    {
        proc_open($this->command(...$this->launcher, ...$command), [1 => ['file', '/dev/null', 'w']], $pipes);
    }

    /** @return list<int> */
    public function processes(): array
    {
        $namespace = 'net:[' . fileinode("/run/netns/$this->name") . ']';
        $all = array_map(static fn(string $folder): int => (int)basename($folder), glob('/proc/[0-9]*'));
        return array_values(array_filter($all, static fn(int $pid): bool => @readlink("/proc/$pid/ns/net") === $namespace));
    }
}

final class Network
{
    /** Every message of the page fits into one segment. */
    private const MTU = '65000';

    /** @var list<NetworkHost> */
    private array $unused;
    private NetworkHost $pingClient;
    private NetworkHost $pingServer;
    /** @var resource holds the relay's pipes open */
    private $relay;
    /** @var list<resource> */
    private array $relayPipes = [];
    /** The microseconds that the relay adds to a round trip. */
    private float $delay = DELAYED_ROUND_TRIP_US;

    public function __construct(int $hosts, Scenario $scenario)
    {
        // The scheduler divides busy processors among sessions. Without its own, Redis would queue behind all workers.
        $launcher = $scenario->isPeak ? ['setsid'] : [];
        $this->unused = array_map(static fn(int $number): NetworkHost => new NetworkHost($number, $launcher), range(1, $hosts + 2));
        $scenario->isDelayed ? $this->startRelay() : $this->addBridge();
        foreach ($this->unused as $host) {
            run('ip', 'netns', 'add', $host->name);
            run('ip', 'link', 'set', $host->name, 'netns', $host->name, 'mtu', self::MTU, 'up');
            run(...$host->command('ip', 'address', 'add', "$host->address/24", 'dev', $host->name));
            run(...$host->command('ip', 'link', 'set', 'lo', 'up'));
        }
        [$this->pingClient, $this->pingServer] = $this->take(2);
        $this->pingServer->start(...$this->ping('serve'));
        $this->calibrate();
    }

    /** @return list<NetworkHost> */
    public function take(int $count): array
    {
        return array_splice($this->unused, 0, $count);
    }

    /** The median time of a TCP round trip between processes of two hosts, in microseconds. */
    public function roundTrip(): float
    {
        return numbers($this->pingClient->command(...$this->ping('measure')))[0];
    }

    /** Sets the microseconds that the relay adds to a round trip. */
    public function delayBy(float $roundTrip): void
    {
        fprintf($this->relayPipes[0], "%d\n", $roundTrip / 2);
    }

    /** @return list<string> */
    private function ping(string $role): array
    {
        return [...php([]), __DIR__ . '/ping.php', $role, $this->pingServer->address];
    }

    private function addBridge(): void
    {
        run('ip', 'link', 'add', 'switch', 'up', 'type', 'bridge');
        foreach ($this->unused as $host) {
            run('ip', 'link', 'add', "to-$host->name", 'up', 'mtu', self::MTU, 'master', 'switch', 'type', 'veth', 'peer', 'name', $host->name);
        }
    }

    private function startRelay(): void
    {
        $links = array_map(static fn(NetworkHost $host): string => "$host->name=$host->address", $this->unused);
        $command = [...php(['extension' => extension_files('ffi')]), __DIR__ . '/relay.php', ...$links];
        $this->relay = proc_open($command, [['pipe', 'r'], ['pipe', 'w']], $this->relayPipes);
        fgets($this->relayPipes[1]) ?: throw new RuntimeException('the relay did not start');
    }

    /** Shortens the relay's delay by the time that the kernel and the relay take themselves. That time changes during a run. */
    public function calibrate(): void
    {
        if ($this->relayPipes === []) {
            return;
        }
        // A processor wakes more slowly from a longer sleep, so one measurement does not tell that time.
        for ($step = 0; $step < 6; $step++) {
            $this->delayBy($this->delay);
            $this->delay = max(0, $this->delay + (DELAYED_ROUND_TRIP_US - $this->roundTrip()) / 2);
        }
        $this->delayBy($this->delay);
    }
}
