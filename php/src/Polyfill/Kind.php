<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/**
 * The kinds of keys, in the order of `ephpm_kv_info()['memory']`.
 *
 * Unlike the extension, the polyfill reserves no room for a kind, and evicts the oldest write, not the least used key. It flags no
 * decision after an eviction of limits. All its sessions count as in use, and it has no tombstones.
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

    /** The values of the argument `$kind`. */
    public const NAMED = ['cache' => self::Cache, 'limit' => self::Limits, 'lock' => self::Locks];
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
            self::isShort($value) && ($old === self::Locks || str_starts_with((string)$value, self::TOKEN)) => self::Locks,
            is_int($value) => $old === self::Counters ? $old : self::Integers,
            default => self::Cache,
        };
    }

    /** The default for a `setnx`, `cas` or `append`. A 0 is the start of a count. */
    public static function ofChange(int|string $value, ?self $old, bool $hasTtl): self
    {
        $kind = self::ofSet($value, $old);
        return match (true) {
            $kind === self::Locks, $old === null && $hasTtl && $value !== 0 && self::isShort($value) => self::Locks,
            $old === self::Cache, $old === self::Limits => $old,
            default => is_int($value) ? self::Counters : self::Cache,
        };
    }

    /** @return list<self> what a write of this kind may evict, in that order */
    public function evicts(): array
    {
        return [self::Cache, self::Integers, ...in_array($this, [self::Limits, self::Sessions], true) ? [$this] : []];
    }

    /** @param 'evictions'|'refusals' $event */
    public function sample(string $event): string
    {
        return "ephpm_kv_kind_{$event}_total{kind=\"$this->value\"}";
    }

    private static function isShort(int|string $value): bool
    {
        return strlen((string)$value) <= 256;
    }
}
