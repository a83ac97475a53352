<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\Assert;

/** One host: PHP's web server with the module, the status page, and a host socket of its own. */
final class Server
{
    public const COMMAND = __DIR__ . '/../bin/ephpm-kv';
    public const PAGE = __DIR__ . '/../../examples/status.php';

    public readonly string $directory;
    public readonly string $socket;
    public readonly string $url;
    /** @var resource|null */
    private $process;

    /** @param array<string, string|int> $settings entries of php.ini; a name without a dot gets `ephpm_kv.` */
    public function __construct(array $settings = [])
    {
        $name = 'ephpm-kv-test-' . bin2hex(random_bytes(6));
        mkdir($this->directory = sys_get_temp_dir() . "/$name");
        $this->socket = "@$name";
        $ini = 'extension="' . Process::module() . "\"\n";
        // A stalled host must not degrade a call.
        $settings += ['timeout_ms' => 30_000];
        foreach ($settings + ['memory' => '8M', 'snapshot' => 'off', 'socket' => $this->socket, 'runtime' => 'thread'] as $entry => $value) {
            $ini .= (str_contains($entry, '.') ? $entry : "ephpm_kv.$entry") . "=\"$value\"\n";
        }
        file_put_contents("$this->directory/php.ini", $ini);
        $page = str_replace('ADDRESSES = [];', "ADDRESSES = ['127.0.0.1'];", file_get_contents(self::PAGE));
        file_put_contents("$this->directory/index.php", $page);
        // Only the test knows the name of this file.
        file_put_contents("$this->directory/$name.php", '<?php echo json_encode(eval(file_get_contents("php://input")));');
        $log = ['file', "$this->directory/log", 'a'];
        $this->process = proc_open([...$this->php(), '-S', '127.0.0.1:0', '-t', $this->directory], [['null'], $log, $log], $pipes);
        preg_match('~http://[\d.:]+~', self::await('~http://[\d.:]+\)~', fn(): string => file_get_contents($log[1])), $url);
        $this->url = $url[0];
    }

    public function __destruct()
    {
        $this->kill();
        array_map(unlink(...), glob("$this->directory/*"));
        rmdir($this->directory);
    }

    /**
     * Waits until a text matches, and returns it.
     *
     * @param callable(): string $text
     */
    public static function await(string $pattern, callable $text): string
    {
        $deadline = microtime(true) + 120;
        while (!preg_match($pattern, $last = $text())) {
            microtime(true) < $deadline || Assert::fail("no match for $pattern in: $last");
            usleep(20_000);
        }
        return $last;
    }

    public static function awaitReady(self ...$servers): void
    {
        foreach ($servers as $server) {
            $state = '$it = ephpm_kv_info(); return "$it[state]$it[reason] of " . count($it["members"]);';
            self::await('/^ready of ' . count($servers) . '$/', static fn(): string => $server->run($state));
        }
    }

    /** @return list<string> addresses whose ports are free for TCP and UDP, and below those that the kernel hands out */
    public static function freeAddresses(int $count): array
    {
        for ($held = []; count($held) < $count;) {
            $address = '127.0.0.1:' . random_int(10_000, 19_999);
            $sockets = [@stream_socket_server("tcp://$address"), @stream_socket_server("udp://$address", flags: STREAM_SERVER_BIND)];
            in_array(false, $sockets, true) || $held[$address] = $sockets;
        }
        return array_keys($held);
    }

    /**
     * Starts web1, web2 and web3 as one cluster, and waits until they are ready.
     *
     * @param array<string, string|int> $first further settings of web1
     * @return list<self>
     */
    public static function threeHosts(array $first = []): array
    {
        $addresses = self::freeAddresses(3);
        $common = ['join' => implode(',', $addresses), 'join_wait_ms' => 0];
        $hosts = [];
        foreach ($addresses as $at => $address) {
            $hosts[] = new self(['bind' => $address, 'node_id' => 'web' . ($at + 1)] + ($at ? [] : $first) + $common);
        }
        self::awaitReady(...$hosts);
        return $hosts;
    }

    /** Kills the host. Its node is a thread of the same process. */
    public function kill(): void
    {
        if ($this->process !== null) {
            proc_terminate($this->process, 9);
            proc_close($this->process);
            $this->process = null;
        }
    }

    /** Runs PHP code in a request, and returns what it returns. */
    public function run(string $code): mixed
    {
        $request = stream_context_create(['http' => ['method' => 'POST', 'header' => 'Content-Type: text/plain', 'content' => $code]]);
        $reply = file_get_contents("$this->url/" . basename($this->directory) . '.php', false, $request);
        json_decode($reply);
        return json_last_error() === JSON_ERROR_NONE ? json_decode($reply, true) : Assert::fail($reply);
    }

    public function page(): string
    {
        return file_get_contents($this->url);
    }

    /** @return array{int, string, string} the exit status, the output and the errors of `ephpm-kv` with this host's php.ini */
    public function command(string ...$words): array
    {
        $streams = [['null'], ['pipe', 'w'], ['pipe', 'w']];
        $process = proc_open([...$this->php(), self::COMMAND, ...$words], $streams, $pipes, $this->directory);
        $texts = [stream_get_contents($pipes[1]), stream_get_contents($pipes[2])];
        return [proc_close($process), ...$texts];
    }

    /** @return array{int, string} the exit status and all output of a line of bash, in which `kv` is the command */
    public function shell(string $line): array
    {
        $command = implode(' ', array_map(escapeshellarg(...), [...$this->php(), self::COMMAND]));
        $bash = ['bash', '-o', 'pipefail', '-c', "kv() { $command \"\$@\"; }; export -f kv; $line"];
        $process = proc_open($bash, [['null'], ['pipe', 'w'], ['redirect', 1]], $pipes, $this->directory);
        $said = stream_get_contents($pipes[1]);
        return [proc_close($process), $said];
    }

    /**
     * Runs PHP code on the command line with this host's php.ini and the system's extensions. Returns its output and errors.
     *
     * @param array<string, string> $environment
     */
    public function script(string $code, array $environment = []): string
    {
        $command = [PHP_BINARY, '-c', "$this->directory/php.ini", '-r', $code];
        $process = proc_open($command, [['null'], ['pipe', 'w'], ['redirect', 1]], $pipes, null, $environment + getenv());
        $said = stream_get_contents($pipes[1]);
        proc_close($process);
        return $said;
    }

    /** @return list<string> */
    private function php(): array
    {
        return [PHP_BINARY, '-n', '-c', "$this->directory/php.ini"];
    }
}
