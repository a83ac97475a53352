<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** One key of an export or an import. */
final class Record
{
    public const KEY_BYTES_MAX = 1024;
    /** The largest `ephpm_kv.value_max`. */
    public const VALUE_BYTES_MAX = 16 << 20;
    private const KINDS = [
        'cache', 'integer', 'counter', 'keep', 'marker', 'loose_marker', 'session', 'new_session', 'limit',
        'rate_limit', 'rule', 'drain',
    ];

    /** @param ?int $expires in milliseconds since 1970 */
    public function __construct(
        public readonly string $namespace,
        public readonly string $kind,
        public readonly string $key,
        public readonly string $value,
        public readonly ?int $expires,
    ) {
    }

    /** In milliseconds since 1970. */
    public static function now(): int
    {
        return (int) (microtime(true) * 1000);
    }

    /** Why no cluster can import it; null if it is valid. */
    public function fault(): ?string
    {
        return match (true) {
            !in_array($this->kind, self::KINDS, true) => 'the kind is unknown',
            // The store keeps these first bytes for itself.
            strlen($this->namespace) > 64, strspn($this->namespace, "\0\2") > 0 => 'the namespace is invalid',
            $this->key === '', strlen($this->key) > self::KEY_BYTES_MAX => 'the key must have 1 to 1,024 bytes',
            strlen($this->value) > self::VALUE_BYTES_MAX => 'the value is longer than 16 MiB',
            default => null,
        };
    }

    /** @return array{namespace: string, kind: string, key: string, value: string, expires: ?int} */
    public function fields(): array
    {
        return [
            'namespace' => $this->namespace,
            'kind' => $this->kind,
            'key' => $this->key,
            'value' => $this->value,
            'expires' => $this->expires,
        ];
    }
}
