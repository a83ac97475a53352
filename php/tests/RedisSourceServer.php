<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

/** A Redis to import from, on loopback and on a socket file. */
final class RedisSourceServer
{
    public readonly string $address;
    public readonly string $socket;
    public readonly \Redis $client;
    /** Here it needs a client certificate. */
    public readonly string $tlsAddress;
    /** This file is the server's certificate, its CA, and a client's certificate. */
    public readonly string $certificate;
    public readonly string $key;
    /** @var resource */
    private $process;

    public function __construct()
    {
        [$port, $tlsPort] = str_replace('127.0.0.1:', '', Server::freeAddresses(2));
        [$this->address, $this->tlsAddress] = ["redis://127.0.0.1:$port", "rediss://127.0.0.1:$tlsPort"];
        $this->socket = sys_get_temp_dir() . '/ephpm-kv-redis-' . bin2hex(random_bytes(6));
        $options = ['--bind', '127.0.0.1', '--port', $port, '--unixsocket', $this->socket, '--save', ''];
        [$this->certificate, $this->key] = ["$this->socket.crt", "$this->socket.key"];
        $key = openssl_pkey_new(['private_key_type' => OPENSSL_KEYTYPE_EC, 'curve_name' => 'prime256v1']);
        $certificate = openssl_csr_sign(openssl_csr_new(['commonName' => '127.0.0.1'], $key), null, $key, 1);
        openssl_x509_export_to_file($certificate, $this->certificate);
        openssl_pkey_export_to_file($key, $this->key);
        array_push($options, '--tls-port', $tlsPort, '--tls-key-file', $this->key);
        array_push($options, '--tls-cert-file', $this->certificate, '--tls-ca-cert-file', $this->certificate);
        $this->process = proc_open(['redis-server', ...$options], [['null'], ['null']], $pipes);
        Server::await('/up/', fn(): string => @stream_socket_client("unix://$this->socket") ? 'up' : 'no Redis');
        $this->client = new \Redis();
        $this->client->connect($this->socket);
    }

    public function __destruct()
    {
        proc_terminate($this->process, 9);
        proc_close($this->process);
        array_map(unlink(...), [$this->socket, $this->certificate, $this->key]);
    }
}
