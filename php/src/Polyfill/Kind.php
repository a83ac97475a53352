<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/**
 * The kinds of keys, in the order of `ephpm_kv_info()['memory']`.
 *
 * Unlike the extension, the polyfill reserves no room for a kind, and evicts the oldest write, not the least used key. It flags no
 * decision after an eviction of limits, and makes no counter as a limit. All its sessions count as in use, and it has no tombstones.
 */
enum Kind: string
{
    case Cache = 'cache';
    case Integers = 'integers';
    case Counters = 'counters';
    case Locks = 'locks';
    case Limits = 'limits';
    case NewSessions = 'new_sessions';
    case Sessions = 'sessions';
    case Tombstones = 'tombstones';
    case Keep = 'keep';
    case Markers = 'markers';

    /** The values of the argument `$kind`. */
    public const NAMED = ['cache' => self::Cache, 'keep' => self::Keep, 'limit' => self::Limits, 'lock' => self::Locks, 'marker' => self::Markers];
    /** The beginning of a lock token. */
    public const TOKEN = 'held:';

    /** The kind of a write with the argument `$named`. */
    public static function of(string $key, ?string $named, self $default): self
    {
        return str_starts_with($key, 'session:{') ? self::Sessions : self::NAMED[$named ?? ''] ?? $default;
    }

    /** The default for a `set` over a key of the kind `$old`. */
    public static function ofSet(int|string $value, ?self $old): self
    {
        return match (true) {
            in_array($old, [self::Keep, self::Locks, self::Counters], true) => $old,
            self::hasToken($value) => self::Locks,
            $old === self::Markers, $old === self::Limits => $old,
            is_int($value) => self::Integers,
            default => self::Cache,
        };
    }

    /** The default for a `setnx`, `cas` or `append`. `$claims`: it needs the key to be absent. */
    public static function ofChange(int|string $value, ?self $old, bool $claims): self
    {
        $kind = self::ofSet($value, $old);
        return match (true) {
            $kind !== self::Cache && $kind !== self::Integers => $kind,
            $claims => self::Markers,
            default => is_int($value) && $old !== self::Cache ? self::Counters : self::Cache,
        };
    }

    /** The kind after an increment. */
    public function counted(): self
    {
        return $this === self::Integers || $this === self::Markers ? self::Counters : $this;
    }

    /** @return list<self> what a write of this kind may evict, in that order */
    public function evicts(): array
    {
        return [self::Cache, self::Integers, ...match ($this) {
            self::Limits, self::Sessions => [$this, self::Markers],
            self::Locks, self::Markers => [self::Markers],
            default => [],
        }];
    }

    /** @param 'evictions'|'refusals' $event */
    public function sample(string $event): string
    {
        return "ephpm_kv_kind_{$event}_total{kind=\"$this->value\"}";
    }

    public static function hasToken(int|string $value): bool
    {
        return preg_match('/^' . self::TOKEN . '[0-9a-f]{16}( |$)/D', (string)$value) === 1;
    }
}
