<?php

declare(strict_types=1);

/** A PHP program with its module. With `$fpm`, its hosts are that php-fpm. */
final class Build
{
    public function __construct(public readonly string $php, public readonly string $module, public readonly ?string $fpm = null)
    {
    }

    /**
     * @param array<string, string|int> $settings a name without a dot gets `ephpm_kv.`
     * @return list<string>
     */
    public function command(array $settings, ?string $program = null): array
    {
        $command = [$program ?? $this->php, '-n', '-d', "extension=$this->module", '-d', 'html_errors=0'];
        foreach ($settings as $name => $value) {
            array_push($command, '-d', (str_contains($name, '.') ? '' : 'ephpm_kv.') . "$name=\"$value\"");
        }
        return $command;
    }
}

/** A host: php-fpm or PHP's own web server on loopback, with a node process. */
final class Server
{
    /** @var resource|null */
    private $process;
    private readonly string $address;
    private readonly string $token;

    /**
     * @param array<string, string|int> $settings
     * @param string $pool further lines of php-fpm's pool
     */
    public function __construct(public readonly Build $build, public readonly array $settings, string $pool = '')
    {
        $this->token = bin2hex(random_bytes(16));
        $command = $build->command($settings + ['runtime' => 'process'], $build->fpm);
        if ($build->fpm === null) {
            $this->address = '127.0.0.1:' . free_port();
            array_push($command, '-q', '-S', $this->address, __DIR__ . '/page.php');
        } else {
            // FastCGI has no token, so the socket lies in the test's private folder.
            $base = dirname((string) $settings['log']) . '/fpm-' . bin2hex(random_bytes(4));
            $this->address = "unix://$base.sock";
            file_put_contents("$base.conf", "[global]\nerror_log = $settings[log]\n[shop]\nlisten = $base.sock\n"
                . "pm = static\npm.max_children = 2\nclear_env = no\n$pool");
            array_push($command, '--nodaemonize', '--allow-to-run-as-root', '--fpm-config', "$base.conf");
        }
        $log = ['file', (string) $settings['log'], 'a'];
        $this->process = proc_open($command, [1 => $log, 2 => $log], $pipes, null, ['TOKEN' => $this->token] + getenv());
        poll('the server listens', fn () => @stream_socket_client($this->address));
    }

    /** The value of a PHP expression in a request. */
    public function value(string $expression): mixed
    {
        $http = ['method' => 'POST', 'header' => "Content-Type: text/plain\r\nToken: $this->token", 'content' => $expression];
        $page = $this->build->fpm === null
            ? file_get_contents("http://$this->address/", context: stream_context_create(['http' => $http + ['ignore_errors' => true]]))
            : explode("\r\n\r\n", $this->response($expression), 2)[1] ?? '';
        return (@unserialize((string) $page) ?: throw new RuntimeException("$expression: $page"))[0];
    }

    /** The headers and the body with which php-fpm answers this client. */
    public function response(string $expression, string $client = '127.0.0.1'): string
    {
        [$begin, $parameters, $input, $output] = [1, 4, 5, 6];
        $record = fn (int $type, string $content) => pack('CCnnx2', 1, $type, 1, strlen($content)) . $content;
        $variables = ['REQUEST_METHOD' => 'POST', 'SCRIPT_FILENAME' => __DIR__ . '/page.php', 'REMOTE_ADDR' => $client,
            'CONTENT_TYPE' => 'text/plain', 'CONTENT_LENGTH' => (string) strlen($expression), 'HTTP_TOKEN' => $this->token];
        $pair = fn (string $name, string $value) => pack('CN', strlen($name), strlen($value) | 1 << 31) . $name . $value;
        $socket = stream_socket_client($this->address) ?: throw new RuntimeException('php-fpm does not listen');
        fwrite($socket, $record($begin, pack('nx6', 1)) . $record($parameters, implode(array_map($pair, array_keys($variables), $variables)))
            . $record($parameters, '') . $record($input, $expression) . $record($input, ''));
        for ($response = ''; strlen($head = (string) stream_get_contents($socket, 8)) === 8;) {
            ['type' => $type, 'length' => $length, 'padding' => $padding] = unpack('x/Ctype/x2/nlength/Cpadding', $head);
            $content = substr((string) stream_get_contents($socket, $length + $padding), 0, $length);
            $response .= $type === $output ? $content : '';
        }
        return $response;
    }

    /** Reloads php-fpm, and waits for its new workers. */
    public function reload(): void
    {
        $starts = fn () => substr_count(file_get_contents((string) $this->settings['log']), 'ready to handle connections');
        $before = $starts();
        proc_terminate($this->process, SIGUSR2);
        poll('php-fpm has reloaded', fn () => $starts() > $before);
    }

    /** Waits until the host is ready among so many live members. Returns the id of its node's process. */
    public function ready(int $members): int
    {
        return poll("ready with $members members", function () use ($members): int {
            $info = $this->value('[ephpm_kv_get("warm"), ephpm_kv_info()][1]');
            $owners = array_filter($info['members'], fn (array $member) => $member['live'] && $member['owner_slots'] > 0);
            return $info['state'] === 'ready' && count($owners) === $members ? $info['node_pid'] : 0;
        });
    }

    /** Stops the server, and waits for the end of its node. */
    public function stop(): void
    {
        if ($this->process !== null) {
            [$process, $this->process] = [$this->process, null];
            try {
                $node = $this->value('ephpm_kv_info()["node_pid"]');
            } finally {
                proc_terminate($process, SIGINT);
                proc_close($process);
            }
            poll('the node ends', fn () => !preg_match('/\) [^ZX]/', (string) @file_get_contents("/proc/$node/stat")));
        }
    }
}

/** The first true result of `$probe`. Throws after a minute. */
function poll(string $what, callable $probe): mixed
{
    for ($end = microtime(true) + 60; microtime(true) < $end; usleep(20_000)) {
        if ($result = $probe()) {
            return $result;
        }
    }
    throw new RuntimeException("not within a minute: $what");
}
