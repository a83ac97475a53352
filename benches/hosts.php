<?php
// Hosts for a benchmark. Each runs the benchmark's own file without arguments, so it has the same functions.

declare(strict_types=1);

require __DIR__ . '/support.php';

/** A PHP process that evaluates expressions. */
final class Host
{
    /** The process id of its node, if the benchmark has asked for it. */
    public int $node = 0;
    /** @var resource */
    private $process;
    /** @var list<resource> */
    private array $pipes = [];

    /** @param array<string, string|int> $settings */
    public function __construct(array $settings)
    {
        $this->process = proc_open([...php($settings), $_SERVER['SCRIPT_FILENAME']], [['pipe', 'r'], ['pipe', 'w']], $this->pipes);
        $this->eval('1');
    }

    public function eval(string $code): mixed
    {
        $this->begin($code);
        return $this->result();
    }

    public function begin(string $code): void
    {
        fwrite($this->pipes[0], "$code\n");
    }

    public function result(): mixed
    {
        return json_decode(fgets($this->pipes[1]), true);
    }

    public function stop(): void
    {
        proc_close($this->process);
    }
}

function seconds(callable $step): float
{
    $begun = hrtime(true);
    $step();
    return (hrtime(true) - $begun) / 1e9;
}

function ready(): void
{
    for ($until = time() + 300; ephpm_kv_info()['state'] !== 'ready' && time() < $until;) {
        usleep(10_000);
    }
}

/** @param list<Host> $hosts */
function await(array $hosts, string $condition): void
{
    for ($until = time() + 120; array_filter($hosts, static fn(Host $host): bool => !$host->eval($condition)); usleep(100_000)) {
        time() < $until || throw new RuntimeException("never true: $condition");
    }
}

/**
 * @param array<string, string|int> $settings
 * @return list<Host> members, each with its slots
 */
function start_cluster(array $settings, int $count = 3): array
{
    $addresses = array_map(static fn(): string => '127.0.0.1:' . free_port(), range(1, $count));
    $settings += ['ephpm_kv.role' => 'member', 'ephpm_kv.join' => implode(',', $addresses), 'ephpm_kv.log_level' => 'error', 'memory_limit' => -1];
    $hosts = array_map(static fn(string $bind): Host => new Host($settings + ['ephpm_kv.bind' => $bind]), $addresses);
    await($hosts, 'count(array_filter(ephpm_kv_info()["members"], fn($it) => abs($it["owner_slots"] - ' . intdiv(16_384, $count) . ") < 400)) === $count");
    return $hosts;
}

while ($argc === 1 && ($code = fgets(STDIN)) !== false) {
    echo json_encode(eval("return $code;")), "\n";
}
$argc === 1 && exit;
