<?php
// Shared helpers: PHP processes, servers that exit with the script, and statistics.

declare(strict_types=1);

/**
 * The module that the first argument names. Without one, prints the usage with the make target and exits.
 *
 * @param list<string> $argv
 */
function module_argument(array $argv, string $target): string
{
    if (!is_file($argv[1] ?? '')) {
        fwrite(STDERR, 'usage: php -n benches/' . basename($argv[0]) . " MODULE (make $target builds it)\n");
        exit(2);
    }
    return $argv[1];
}

function free_port(): int
{
    // Below the ephemeral range, so that no outgoing connection takes the port before its server binds it.
    static $port = null;
    do {
        $port = ($port ?? random_int(10_000, 25_000)) + 1;
    } while (!@stream_socket_server("tcp://127.0.0.1:$port") || !@stream_socket_server("udp://127.0.0.1:$port", flags: STREAM_SERVER_BIND));
    return $port;
}

/** `php -n` with these settings. */
function php(array $settings): array
{
    $command = [PHP_BINARY, '-n', '-d', 'display_errors=stderr'];
    foreach ($settings as $name => $value) {
        foreach ((array)$value as $one) {
            array_push($command, '-d', "$name=\"$one\"");
        }
    }
    return $command;
}

/** @return list<string> the files of these extensions, without those that are compiled into PHP */
function extension_files(string ...$names): array
{
    return array_values(array_filter(array_map(static fn(string $name): string => ini_get('extension_dir') . "/$name.so", $names), is_file(...)));
}

/** Runs a command and returns the numbers that it prints. */
function numbers(array $command): array
{
    return numbers_later($command)();
}

/**
 * Starts a command.
 *
 * @return Closure(): list<float> waits for the command and returns the numbers that it prints
 */
function numbers_later(array $command): Closure
{
    $process = proc_open($command, [['file', '/dev/null', 'r'], ['pipe', 'w']], $pipes);
    return static function () use ($command, $process, $pipes): array {
        $output = stream_get_contents($pipes[1]);
        $status = proc_close($process);
        if ($status !== 0 || trim($output) === '') {
            throw new RuntimeException(implode(' ', $command) . " ended with $status");
        }
        return array_map('floatval', explode(' ', trim($output)));
    };
}

/** The processor time that the threads of a process have used, in nanoseconds. */
function processor_time(int $pid): int
{
    return array_sum(array_map(static fn(string $file): int => (int)file_get_contents($file), glob("/proc/$pid/task/*/schedstat")));
}

/** Server processes that run until the script stops them or exits. */
final class Servers
{
    /** @var array<int, array{resource, array}> */
    private array $started = [];

    public function __construct()
    {
        register_shutdown_function($this->end(...));
    }

    /** Starts a server and returns its process id. With `$until`, waits until the server prints that text. */
    public function start(array $command, string $until = ''): int
    {
        $process = proc_open($command, [['pipe', 'r'], ['pipe', 'w']], $pipes);
        $this->started[] = [$process, $pipes];
        for ($line = ''; !str_contains($line, $until);) {
            $line = fgets($pipes[1]) ?: throw new RuntimeException(implode(' ', $command) . ' did not start');
        }
        return proc_get_status($process)['pid'];
    }

    /** Stops all servers: closes their standard input, then signals the remaining ones. */
    public function end(): void
    {
        foreach ($this->started as [$process, $pipes]) {
            fclose($pipes[0]);
        }
        foreach ($this->started as [$process, $pipes]) {
            for ($patience = 500; $patience > 0 && proc_get_status($process)['running']; $patience--) {
                // A server that ignores its standard input gets a signal.
                $patience === 400 && proc_terminate($process);
                usleep(10_000);
            }
            proc_terminate($process, 9);
            proc_close($process);
        }
        $this->started = [];
    }
}

/** @return array<string, string> the paths of Redis 8 and Valkey 9 by name, if `make bench` could install them */
function newer_redis_programs(): array
{
    $conda = dirname(__DIR__) . '/target/conda';
    return array_filter(['Redis 8' => "$conda/redis/bin/redis-server", 'Valkey 9' => "$conda/valkey/bin/valkey-server"], is_file(...));
}

/** @return array{int, int} the port and the process id */
function start_redis(Servers $servers, string $program, string ...$more): array
{
    $options = ['--port', (string)($port = free_port()), '--bind', '127.0.0.1', '--save', '', '--appendonly', 'no', '--daemonize', 'no'];
    return [$port, $servers->start([$program, ...$options, ...$more], 'Ready to accept connections')];
}

/** The value below which this fraction of the values lies. */
function quantile(array $values, float $fraction): float
{
    sort($values);
    return $values === [] ? NAN : (float)$values[(int)round((count($values) - 1) * $fraction)];
}

function median(array $values): float
{
    return quantile($values, 0.5);
}
