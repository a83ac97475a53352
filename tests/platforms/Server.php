<?php

declare(strict_types=1);

/** A PHP program with its module. */
final class Build
{
    public function __construct(public readonly string $php, public readonly string $module)
    {
    }

    /**
     * @param array<string, string|int> $settings without the prefix `ephpm_kv.`
     * @return list<string>
     */
    public function command(array $settings): array
    {
        $command = [$this->php, '-n', '-d', "extension=$this->module", '-d', 'html_errors=0'];
        foreach ($settings as $name => $value) {
            array_push($command, '-d', "ephpm_kv.$name=\"$value\"");
        }
        return $command;
    }
}

/** A host: PHP's own web server on loopback, with a node process. */
final class Server
{
    /** @var resource|null */
    private $process;
    private readonly string $url;
    private readonly string $token;

    /** @param array<string, string|int> $settings */
    public function __construct(public readonly Build $build, public readonly array $settings)
    {
        $address = '127.0.0.1:' . free_port();
        [$this->url, $this->token] = ["http://$address/", bin2hex(random_bytes(16))];
        $command = [...$build->command($settings + ['runtime' => 'process']), '-q', '-S', $address, __DIR__ . '/page.php'];
        $log = ['file', (string) $settings['log'], 'a'];
        $this->process = proc_open($command, [1 => $log, 2 => $log], $pipes, null, ['TOKEN' => $this->token] + getenv());
        poll('the server listens', fn () => @stream_socket_client("tcp://$address"));
    }

    /** The value of a PHP expression in a request. */
    public function value(string $expression): mixed
    {
        $http = ['method' => 'POST', 'header' => "Content-Type: text/plain\r\nToken: $this->token", 'content' => $expression];
        $page = file_get_contents($this->url, context: stream_context_create(['http' => $http + ['ignore_errors' => true]]));
        return (@unserialize((string) $page) ?: throw new RuntimeException("$expression: $page"))[0];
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
