<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

/** A Redis to import from, on loopback and on a socket file. */
final class RedisSourceServer
{
    public readonly string $address;
    public readonly string $socket;
    public readonly \Redis $client;
    /** @var resource */
    private $process;

    public function __construct()
    {
        $port = explode(':', Server::freeAddresses(1)[0])[1];
        $this->address = "redis://127.0.0.1:$port";
        $this->socket = sys_get_temp_dir() . '/ephpm-kv-redis-' . bin2hex(random_bytes(6));
        $options = ['--bind', '127.0.0.1', '--port', $port, '--unixsocket', $this->socket, '--save', ''];
        $this->process = proc_open(['redis-server', ...$options], [['null'], ['null']], $pipes);
        Server::await('/up/', fn(): string => @stream_socket_client("unix://$this->socket") ? 'up' : 'no Redis');
        $this->client = new \Redis();
        $this->client->connect($this->socket);
    }

    public function __destruct()
    {
        proc_terminate($this->process, 9);
        proc_close($this->process);
        unlink($this->socket);
    }
}
