<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/** As much of a Redis client as an import needs, so that the command works without phpredis. */
final class RedisConnection
{
    /** The options as redis-cli names them, and as PHP does. */
    public const TLS_OPTIONS = ['cacert' => 'cafile', 'cert' => 'local_cert', 'key' => 'local_pk'];
    /** redis-cli reads its password there too. */
    private const PASSWORD = 'REDISCLI_AUTH';
    private const TIMEOUT_SECONDS = 10;
    private const LINE_BYTES_MAX = 4096;
    /** The reply of SCAN is a list in a list. */
    private const DEPTH_MAX = 2;

    private bool $hasAnswered = false;

    /** @param resource $stream */
    public function __construct(private readonly mixed $stream, public readonly int $database = 0)
    {
    }

    public static function isAddress(string $text): bool
    {
        return preg_match('~^[a-z][a-z+]*://~i', $text) === 1;
    }

    /**
     * No error repeats the address, because it may have a password.
     *
     * @return array{string, string, int} the socket as PHP names it, the user, and the database
     * @throws UsageError
     */
    private static function parse(string $address): array
    {
        if (preg_match('~://[^@]*:.*@|[?&](auth|pass)~is', $address)) {
            throw new UsageError('all users of this machine can read a command line: put the password into '
                . self::PASSWORD);
        }
        [$user, $host, $part] = ['(?:([^@/]+)@)?', '([\w.-]+|\[[\da-fA-F:.]+\])', []];
        if (preg_match("~^unix://$user(/[^?]+)(?:\?db=(\d{1,9}))?$~D", $address, $part)) {
            return ["unix://$part[2]", rawurldecode($part[1]), (int) ($part[3] ?? 0)];
        }
        $isTcp = preg_match("~^redis(s?)://$user$host(?::([1-9]\d*))?(?:/(\d{0,9}))?$~D", $address, $part) === 1;
        $port = (int) ($part[4] ?? 0) ?: 6379;
        if (!$isTcp || $port > 65_535) {
            throw new UsageError('an address is redis://[USER@]HOST[:PORT][/DB], rediss://... or unix:///PATH[?db=DB]');
        }
        $transport = $part[1] === 's' ? 'tls' : 'tcp';
        return ["$transport://$part[3]:$port", rawurldecode($part[2]), (int) ($part[5] ?? 0)];
    }

    /**
     * @param array<string, string> $options of the command
     * @return resource
     */
    private static function context(string $socket, array $options): mixed
    {
        $files = [];
        foreach (array_intersect_key($options, self::TLS_OPTIONS) as $option => $file) {
            $files[self::TLS_OPTIONS[$option]] = match (true) {
                !str_starts_with($socket, 'tls:') => throw new UsageError("--$option needs an address with rediss://"),
                $option === 'key' && !isset($options['cert']) => throw new UsageError('--key needs --cert'),
                default => Files::pathToRead($file, "--$option"),
            };
        }
        return stream_context_create(['ssl' => $files]);
    }

    /**
     * @param array<string, string> $options of the command
     * @throws RuntimeException if Redis is unreachable, or refuses the password or the database
     */
    public static function open(string $address, array $options = []): self
    {
        [$socket, $user, $database] = self::parse($address);
        $context = self::context($socket, $options);
        // The command throws the first warning, which has the reason: for TLS, the later ones lack it.
        $stream = stream_socket_client($socket, timeout: self::TIMEOUT_SECONDS, context: $context);
        $redis = new self($stream ?: throw new RuntimeException("cannot connect to $socket"), $database);
        stream_set_timeout($redis->stream, self::TIMEOUT_SECONDS);
        $password = (string) getenv(self::PASSWORD);
        if ($password !== '' || $user !== '') {
            try {
                $redis->ask([$user === '' ? ['AUTH', $password] : ['AUTH', $user, $password]]);
            } catch (RuntimeException $error) {
                // The reply to an unknown command repeats its arguments.
                $text = 'Redis has not accepted the user, or the password in ' . self::PASSWORD;
                throw $redis->hasAnswered ? new RuntimeException($text) : $error;
            }
        }
        if ($database !== 0) {
            $redis->ask([['SELECT', (string) $database]]);
        }
        return $redis;
    }

    /**
     * Sends the commands at once.
     *
     * @param list<list<string>> $commands
     * @return list<mixed> their replies; null for a key that is missing or of another type
     * @throws RuntimeException for any other error
     */
    public function ask(array $commands): array
    {
        $request = '';
        foreach ($commands as $words) {
            $request .= '*' . count($words) . "\r\n";
            foreach ($words as $word) {
                $request .= '$' . strlen($word) . "\r\n$word\r\n";
            }
        }
        try {
            Files::write($this->stream, [$request], 'to Redis');
            return $this->replies(count($commands), 0);
        } catch (RuntimeException $error) {
            // With TLS 1.3, a server refuses a client's certificate only after the handshake.
            $isEncrypted = in_array('crypto', array_keys(stream_get_meta_data($this->stream)), true);
            $mayBeRefused = $isEncrypted && !$this->hasAnswered;
            $hint = 'It may need a client certificate that it trusts: pass --cert and --key';
            throw $mayBeRefused ? new RuntimeException("{$error->getMessage()}. $hint") : $error;
        }
    }

    /** @return list<mixed> */
    private function replies(int $count, int $depth): array
    {
        $replies = [];
        while (count($replies) < $count) {
            $line = self::withoutEnd(@fgets($this->stream, self::LINE_BYTES_MAX));
            $this->hasAnswered = true;
            [$type, $text] = [substr($line, 0, 1), substr($line, 1)];
            $number = (int) $text;
            $replies[] = match (true) {
                $type === '+' => $text,
                $line === '$-1', str_starts_with($line, '-WRONGTYPE') => null,
                $type === '-' => throw new RuntimeException(str_starts_with($text, 'NOAUTH')
                    ? 'Redis needs a password: put it into ' . self::PASSWORD
                    : "Redis says: $text"),
                $line === ":$number" => $number,
                $line === "\$$number" && $number >= 0 && $number <= Record::VALUE_BYTES_MAX => $this->bytes($number),
                $line === "*$number" && $number >= 0 && $depth < self::DEPTH_MAX => $this->replies($number, $depth + 1),
                default => throw self::strangeReply(),
            };
        }
        return $replies;
    }

    public static function strangeReply(): RuntimeException
    {
        return new RuntimeException('the server does not answer as Redis does');
    }

    private function bytes(int $length): string
    {
        $bytes = (string) @stream_get_contents($this->stream, $length + 2);
        return self::withoutEnd(strlen($bytes) === $length + 2 ? $bytes : false);
    }

    private static function withoutEnd(string|false $read): string
    {
        if ($read === false) {
            $seconds = self::TIMEOUT_SECONDS;
            throw new RuntimeException("Redis has closed the connection, or was silent for $seconds s");
        }
        return str_ends_with($read, "\r\n") ? substr($read, 0, -2) : throw self::strangeReply();
    }
}
