<?php
// Hosts for a benchmark. Each runs the benchmark's own file without arguments, so it has the same functions.

declare(strict_types=1);

require __DIR__ . '/support.php';

/** A PHP process that evaluates expressions. */
final class Host
{
    /** @var resource */
    private $process;
    /** @var list<resource> */
    private array $pipes = [];

    /** @param array<string, string|int> $settings */
    public function __construct(array $settings)
    {
        $this->process = proc_open([...php($settings), $_SERVER['SCRIPT_FILENAME']], [['pipe', 'r'], ['pipe', 'w'], STDERR], $this->pipes);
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

while ($argc === 1 && ($code = fgets(STDIN)) !== false) {
    echo json_encode(eval("return $code;")), "\n";
}
$argc === 1 && exit;
