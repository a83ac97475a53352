<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/** A group of commands. Each is a public method that takes the arguments and returns an Answer. */
abstract class Commands
{
    /** @param array<string, string> $options */
    final public function __construct(protected readonly array $options)
    {
    }

    /** The keys that the user means may be in the namespace of a pool. */
    public static function hint(): void
    {
        $others = array_diff(array_unique(array_column(ephpm_kv_usage(), 'namespace')), ['', self::namespace()]);
        if ($others !== []) {
            note('-n ' . implode(', -n ', $others), 'other namespaces have keys');
        }
    }

    /**
     * @template T of array|int
     * @param T $found
     * @return T
     */
    protected static function hintIfNone(array|int $found): array|int
    {
        if (!$found) {
            self::hint();
        }
        return $found;
    }

    protected static function namespace(): string
    {
        return (string) ini_get('ephpm_kv.namespace');
    }

    /** A mistyped address would be taken for a key that no client has. */
    protected static function client(string $client): string
    {
        if (preg_match('~^[\d*]+(\.[\d*]*){2,}(/|$)~D', $client) && inet_pton(explode('/', $client)[0]) === false) {
            throw new UsageError("'$client' is no address or network, such as 192.0.2.7 or 192.0.2.0/24");
        }
        return $client;
    }

    /** For a conditional write that has returned false. */
    protected static function fail(string $ifDecided): never
    {
        $text = ephpm_kv_degraded() ? 'could not decide: ' . ephpm_kv_degraded_reason() : $ifDecided;
        throw new RuntimeException($text);
    }

    protected function has(string $option): bool
    {
        return isset($this->options[$option]);
    }

    /** The seconds of an option, or 0 without it. */
    protected function time(string $option): int
    {
        return seconds($this->options[$option] ?? '0') ?? 0;
    }
}
