<?php
// Starts php-fpm, and sends it requests over FastCGI.

declare(strict_types=1);

/**
 * @param array<string, string|int|list<string>> $settings php.ini entries
 * @return string the path of its socket
 */
function start_fpm(NetworkHost $host, int $workers, array $settings): string
{
    $program = '/usr/sbin/php-fpm' . PHP_MAJOR_VERSION . '.' . PHP_MINOR_VERSION;
    is_executable($program) || throw new RuntimeException("$program is missing: scripts/setup.sh bench installs it");
    $base = "/run/$host->name";
    file_put_contents("$base.conf", <<<CONF
        [global]
        error_log = $base.log
        log_level = warning
        [page]
        listen = $base.sock
        pm = static
        pm.max_children = $workers
        CONF);
    $settings += [
        'zend_extension' => extension_files('opcache'),
        'opcache.lockfile_path' => '/run',
        'opcache.file_update_protection' => 0,
        'opcache.validate_timestamps' => 0,
        'session.gc_probability' => 0,
        'html_errors' => 0,
    ];
    $options = array_slice(php($settings), 1);
    $host->start($program, '--nodaemonize', '--force-stderr', '--allow-to-run-as-root', '--fpm-config', "$base.conf", ...$options);
    return "$base.sock";
}

/** A FastCGI connection. It stays open, so the same worker serves all its requests. */
final class Worker
{
    private const BEGIN_REQUEST = 1;
    private const END_REQUEST = 3;
    private const PARAMS = 4;
    private const STDIN = 5;
    private const STDOUT = 6;
    private const RESPONDER = 1;
    private const KEEP_CONN = 1;

    /** @var resource */
    public $socket;
    public readonly int $pid;

    /** @param array<string, string> $commonQuery a part of every request's query */
    public function __construct(string $path, private array $commonQuery)
    {
        $this->socket = wait_for('php-fpm', static fn() => @stream_socket_client("unix://$path"));
        $this->pid = $this->setup('pid');
    }

    /** Runs an action of www/setup.php. */
    public function setup(string $action): mixed
    {
        $this->send('setup.php', ['action' => $action]);
        return $this->receive();
    }

    /**
     * @param array<string, mixed> $query
     * @param array<string, string> $variables further parameters
     */
    public function send(string $script, array $query, array $variables = []): void
    {
        $parameters = $variables + [
            'REQUEST_METHOD' => 'GET',
            'SCRIPT_FILENAME' => __DIR__ . "/www/$script",
            'QUERY_STRING' => http_build_query($query + $this->commonQuery),
        ];
        $encoded = '';
        foreach ($parameters as $name => $value) {
            // The top bit marks a length of four bytes.
            $encoded .= pack('CN', strlen($name), strlen($value) | 1 << 31) . $name . $value;
        }
        fwrite($this->socket, self::record(self::BEGIN_REQUEST, pack('nCx5', self::RESPONDER, self::KEEP_CONN))
            . self::record(self::PARAMS, $encoded) . self::record(self::PARAMS, '') . self::record(self::STDIN, ''));
    }

    /** Waits for the response and decodes its JSON. */
    public function receive(): mixed
    {
        $response = $this->receiveText();
        return json_decode(explode("\r\n\r\n", $response, 2)[1] ?? '', true)
            ?? throw new RuntimeException("a request failed: $response");
    }

    /** Waits for the response, and returns its headers and its body. */
    public function receiveText(): string
    {
        $response = '';
        do {
            ['type' => $type, 'length' => $length, 'padding' => $padding] = unpack('x/Ctype/x2/nlength/Cpadding', $this->read(8));
            $content = substr($this->read($length + $padding), 0, $length);
            $response .= $type === self::STDOUT ? $content : '';
        } while ($type !== self::END_REQUEST);
        return $response;
    }

    private function read(int $length): string
    {
        $bytes = (string)stream_get_contents($this->socket, $length);
        return strlen($bytes) === $length ? $bytes : throw new RuntimeException('a php-fpm worker did not answer');
    }

    private static function record(int $type, string $content): string
    {
        [$version, $requestId] = [1, 1];
        return pack('CCnnx2', $version, $type, $requestId, strlen($content)) . $content;
    }
}
