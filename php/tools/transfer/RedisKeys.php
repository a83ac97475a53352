<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Decides which key and kind a string of Redis gets. */
final class RedisKeys
{
    /** The options of `import` that only Redis takes. */
    public const OPTIONS = ['only', 'rename', 'kind', 'sessions', 'laravel'];
    /** An id of PHP. phpredis keeps the lock of a session beside it. */
    private const SESSION = '([a-zA-Z0-9,-]{22,256})(_LOCK)?$';
    private const NO_ID = 'no session id after the prefix';

    /** Only keys that begin with it are read. */
    public readonly string $prefix;

    /**
     * @param array<string, string> $options
     * @throws UsageError if they contradict each other
     */
    public function __construct(private readonly array $options, private readonly string $namespace)
    {
        $fault = match (true) {
            isset($options['laravel']) && !isset($options['sessions']) => '--laravel needs --sessions PREFIX',
            isset($options['sessions']) && array_intersect(['only', 'rename', 'kind'], array_keys($options)) !== []
                => '--sessions imports only sessions, so it takes no --only, --rename or --kind',
            default => null,
        };
        $this->prefix = $fault === null ? $options['sessions'] ?? $options['only'] ?? '' : throw new UsageError($fault);
    }

    /** Null: the key is left out, and `$tally` has the reason. */
    public function record(string $name, string $value, ?int $expires, Tally $tally): ?Record
    {
        $rest = substr($name, strlen($this->prefix));
        if (isset($this->options['laravel'])) {
            return $this->laravelSession($rest, $value, $expires, $tally);
        }
        if (isset($this->options['sessions'])) {
            return $this->phpSession($rest, $value, $expires, $tally);
        }
        // After a switch, Redis still has the sessions that visitors have changed or ended here.
        $part = [];
        if (preg_match('/^(PHPREDIS_SESSION:|sf_s)' . self::SESSION . '/D', $name, $part)) {
            $tally->skip(isset($part[3]) ? 'locks' : "sessions, which need --sessions \"$part[1]\"");
            return null;
        }
        if (str_contains($value, '"_token"') && preg_match('/[a-zA-Z0-9]{40}$/D', $name)) {
            $tally->notes['laravel'] = 'some values look like sessions of Laravel, which need --sessions and --laravel';
        }
        $packing = Packing::of($value);
        if ($packing !== null) {
            $tally->notes[$packing] ??= "values such as that of '$name' are packed with $packing, and stay so. "
                . 'If phpredis did that (OPT_SERIALIZER, OPT_COMPRESSION), your code must now unpack them';
        }
        $kind = $this->options['kind'] ?? ((string) (int) $value === $value ? 'counter' : 'cache');
        $key = ($this->options['rename'] ?? $this->prefix) . $rest;
        return new Record($this->namespace, $kind, $key, $value, $expires);
    }

    /** Whether a session of Redis can get this key. */
    public function isSession(string $key): bool
    {
        $id = isset($this->options['laravel']) ? $this->laravelPrefix() . '\w{40}' : '[a-zA-Z0-9,-]{22,256}';
        return preg_match('/^session:\{' . $id . '}$/D', $key) === 1;
    }

    /** Ephpm\Kv\Laravel\SessionHandler begins its ids so. */
    private function laravelPrefix(): string
    {
        return hash('xxh3', $this->options['laravel']) . '.';
    }

    private function phpSession(string $id, string $value, ?int $expires, Tally $tally): ?Record
    {
        $part = [];
        if (!preg_match('/^' . self::SESSION . '/D', $id, $part) || isset($part[2])) {
            $tally->skip($part ? 'locks' : self::NO_ID);
            return null;
        }
        if (strlen($id) === 40 && self::unserialized($value) !== null) {
            $tally->fail('sessions of Laravel, which need --laravel');
            return null;
        }
        // A session's own serializer makes an array. A string is the work of a client that Symfony was given.
        $isString = preg_match('/^\0\0\0\x02[\x0d\x11-\x13]/', $value) === 1;
        $packing = Packing::of($value);
        if ($isString || !in_array($packing, [null, Packing::PHP, Packing::IGBINARY], true)) {
            $tally->fail("sessions that phpredis has packed with $packing");
            return null;
        }
        return $this->session($id, self::unserialized($value) ?? $value, $expires);
    }

    /** Laravel keeps a session in its cache, which serializes it. phpredis may serialize it once more. */
    private function laravelSession(string $id, string $value, ?int $expires, Tally $tally): ?Record
    {
        // A SHA-1 has the length of an id, and is a usual key of that cache.
        if (!preg_match('/^(?![0-9a-f]+$)[a-zA-Z0-9]{40}$/D', $id)) {
            $tally->skip(self::NO_ID);
            return null;
        }
        $data = self::unserialized($value);
        if ($data === null) {
            $tally->fail("sessions that are compressed, or not in the format of PHP's serialize()");
            return null;
        }
        return $this->session($this->laravelPrefix() . $id, self::unserialized($data) ?? $data, $expires);
    }

    private function session(string $id, string $data, ?int $expires): Record
    {
        return new Record($this->namespace, 'session', 'session:{' . $id . '}', $data, $expires);
    }

    /** Reads a serialized string. Bytes from another server must not reach unserialize(). */
    private static function unserialized(string $value): ?string
    {
        $text = substr($value, (int) strpos($value, '"') + 1, -2);
        return serialize($text) === $value ? $text : null;
    }
}
