<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Keys with their values and expiries. A counter is an int, any other value a string, what a rate limit remembers a list. */
final class Store
{
    /** About what PHP needs for an entry besides the bytes of its key and value. */
    private const OVERHEAD = 200;

    /** @var array<array{int|string|array<list<int>>, ?int, int, int, Kind, int}> by key: value, expiry (ms; null: none), size, version, kind, incarnation */
    private array $entries = [];

    /** The sum of their sizes. */
    private int $used = 0;

    /** The version of the last write. It is even; that of an absent key is odd. */
    private int $version = 0;

    public readonly Ledgers $ledgers;

    public function __construct(private readonly int $memory, private readonly int $valueMax, private readonly Metrics $metrics)
    {
        $this->ledgers = new Ledgers($memory, $metrics);
    }

    /** The TTL and the kind are for a counter that begins here. */
    public function add(string $key, int|float $by, int|float|null $ttl = null, ?string $named = null): int
    {
        [$value, $expiry, , , $kind, $incarnation] = $this->find($key) ?? [0, self::expiry($ttl), 4 => Kind::of($key, $named, Kind::Counters), null];
        // PHP makes a float of what does not fit, as of -PHP_INT_MIN.
        if (is_float($by) || is_int($value) && is_float($value + $by)) {
            throw new Refusal('the result would overflow a 64-bit integer');
        }
        if (!is_int($value)) {
            throw new Refusal('the value is not an integer');
        }
        $sum = $value + $by;
        $this->put($key, $sum, $expiry, $incarnation === null ? $kind : $kind->counted(), $incarnation);
        return $sum;
    }

    /** False: the result would be out of bounds. */
    public function addWithin(string $key, int $by, int $min, int $max, int|float $ttl, ?string $named): int|false
    {
        $value = $this->find($key)[0] ?? 0;
        $isOutside = is_int($value) && (is_float($value + $by) || $value + $by < $min || $value + $by > $max);
        return $isOutside ? false : $this->add($key, $by, $ttl, $named);
    }

    /** @return array{int, int}|null the incarnation of a counter, which only increments keep, and its value */
    public function counter(string $key): ?array
    {
        $found = $this->find($key);
        if ($found === null) {
            $this->remove($key);
        }
        return is_int($found[0] ?? null) ? [$found[5], $found[0]] : null;
    }

    /** Whether the key has an entry, which may have expired since the last read. */
    public function holds(string $key): bool
    {
        return isset($this->entries[$key]);
    }

    public function get(string $key): ?string
    {
        $found = $this->find($key);
        return $found === null ? null : (string)$found[0];
    }

    /** @return array{value: ?string, version: int}|false no other process writes here, so only an expiry ends a wait early */
    public function wait(string $key, int $last, int $milliseconds): array|false
    {
        $begun = (int)hrtime(true);
        do {
            [$value, $expiry, , $version] = $this->find($key) ?? [null, null, 0, $this->version + 1];
            if ($version > $last && ($version & $last & 1) === 0) {
                return ['value' => $value === null ? null : (string)$value, 'version' => $version];
            }
            $left = $milliseconds - intdiv((int)hrtime(true) - $begun, 1_000_000);
            $sleep = min($left, $expiry === null ? PHP_INT_MAX : self::until($expiry), intdiv(PHP_INT_MAX, 1_000_000));
        } while ($sleep > 0 && Sleep::nanoseconds($sleep * 1_000_000));
        return false;
    }

    public function set(string $key, string $value, int|float|null $ttl, ?string $named): bool
    {
        $value = self::parse($value);
        $this->put($key, $value, self::expiry($ttl), Kind::of($key, $named, Kind::ofSet($value, $this->kindToKeep($key, $value))));
        return true;
    }

    /** @return list<string> the keys with `$prefix`, also those that have expired. Its drain covers them from now on. */
    public function cover(string $prefix): array
    {
        if ($this->find("drain:$prefix") === null) {
            $this->ledgers->uncover($prefix);
        }
        $this->ledgers->cover($prefix, self::now());
        $keys = array_filter(array_map(strval(...), array_keys($this->entries)), static fn(string $key): bool => str_starts_with($key, $prefix));
        return array_values(array_unique([...$keys, ...$this->ledgers->keys($prefix)]));
    }

    /** Stores a batch or a mark, also in full memory: the polyfill has no reserves for a drain to borrow from. */
    public function setDrainRecord(string $key, string $value): void
    {
        $this->put($key, $value, null, Kind::Counters, mustFit: false);
    }

    /** Replaces the value if it is the expected one. Null stands for no such key. A TTL of -1 keeps the expiry. */
    public function replace(string $key, ?string $expected, ?string $new, int|float $ttl, ?string $named): bool
    {
        $expiry = $ttl == -1 ? $this->find($key)[1] ?? null : self::expiry($ttl);
        if ($this->get($key) !== $expected) {
            return false;
        }
        if ($new === null) {
            $this->delete($key);
            return true;
        }
        $value = self::parse($new);
        $default = Kind::ofChange($value, $this->kindToKeep($key), $expected === null);
        $this->put($key, $value, $expiry, Kind::of($key, $named, $default));
        return true;
    }

    public function append(string $key, string $more, ?string $named): int
    {
        [$value, $expiry] = $this->find($key) ?? ['', null];
        $value .= $more;
        if (strlen($value) > $this->valueMax) {
            throw new Refusal('the value is longer than ephpm_kv.value_max');
        }
        $kind = Kind::ofChange(self::parse($value), $this->kindToKeep($key), false);
        $this->put($key, self::parse($value), $expiry, Kind::of($key, $named, $kind));
        return strlen($value);
    }

    public function expire(string $key, int|float $ttl): bool
    {
        $found = $this->find($key);
        if ($found !== null) {
            $this->entries[$key][1] = self::expiry($ttl);
        }
        return $found !== null;
    }

    public function delete(string $key): bool
    {
        $found = $this->find($key);
        $this->remove($key);
        return $found !== null;
    }

    public function clear(): bool
    {
        [$this->entries, $this->used] = [[], 0];
        $this->ledgers->clear();
        return true;
    }

    /** Takes over what another store has. */
    public function become(self $other): void
    {
        [$this->entries, $this->used] = [$other->entries, $other->used];
    }

    /** Milliseconds until the expiry; -1: there is none; -2: there is no such key. */
    public function left(string $key): int
    {
        [$value, $expiry] = $this->find($key) ?? [null, null];
        return match (true) {
            $value === null => -2,
            $expiry === null => -1,
            default => self::until($expiry),
        };
    }

    /** @return array{array<list<int>>, int}|null what a rate limit remembers, and for how many milliseconds more */
    public function recall(string $key): ?array
    {
        $found = $this->find($key);
        return $found === null ? null : [$found[0], self::until($found[1])];
    }

    /** @param array<list<int>> $memory */
    public function remember(string $key, array $memory, int $milliseconds): void
    {
        $this->put($key, $memory, self::now() + $milliseconds, Kind::Limits);
    }

    /** @return \Generator<string, array{bool, int}> for each live key: whether it is a counter, and its size */
    public function all(): \Generator
    {
        foreach ($this->entries as $key => $entry) {
            if (!self::ended($entry)) {
                yield (string)$key => [is_int($entry[0]), $entry[2]];
            }
        }
    }

    /** @return list<string> the live keys of a kind */
    public function keysOf(Kind $kind): array
    {
        return array_map(strval(...), array_keys(array_filter($this->entries, static fn(array $entry): bool => $entry[4] === $kind && !self::ended($entry))));
    }

    public function count(): int
    {
        return count(array_filter($this->entries, static fn(array $entry): bool => !self::ended($entry)));
    }

    /** @return list<int> the sizes of the entries of a kind, with those that have ended and are not freed yet */
    public function sizes(Kind $kind): array
    {
        return array_column(array_filter($this->entries, static fn(array $entry): bool => $entry[4] === $kind), 2);
    }

    /** About how many bytes of memory this takes. */
    public function used(): int
    {
        return $this->used;
    }

    private static function now(): int
    {
        return intdiv(hrtime(true), 1_000_000);
    }

    /** At least 1: it may have passed just now. */
    private static function until(int $expiry): int
    {
        return max(1, $expiry - self::now());
    }

    private static function expiry(int|float|null $ttl): ?int
    {
        return $ttl == 0 ? null : self::now() + max(1, (int)round($ttl * 1000));
    }

    /** An integer that reads back byte for byte is a counter. */
    private static function parse(string $value): int|string
    {
        return (string)(int)$value === $value ? (int)$value : $value;
    }

    /** @param array{mixed, ?int, int} $entry */
    private static function ended(array $entry): bool
    {
        return $entry[1] !== null && $entry[1] <= self::now();
    }

    /** @return array{mixed, ?int, int, int, Kind, int}|null */
    private function find(string $key): ?array
    {
        $entry = $this->entries[$key] ?? null;
        return $entry === null || self::ended($entry) ? null : $entry;
    }

    /** @param int|string|array<list<int>> $value */
    private function put(string $key, int|string|array $value, ?int $expiry, Kind $kind, ?int $incarnation = null, bool $mustFit = true): void
    {
        $size = self::OVERHEAD + strlen($key) + (is_string($value) ? strlen($value) : 0);
        $more = $size - ($this->entries[$key][2] ?? 0);
        if ($more > 0 && !$this->fits($more, $key, $kind) && $mustFit) {
            $this->metrics->count($kind->sample('refusals'));
            $this->metrics->count('ephpm_kv_memory_full_total');
            throw new Refusal(Refusal::MEMORY_FULL);
        }
        $this->remove($key, $incarnation);
        $this->entries[$key] = [$value, $expiry, $size, $this->version += 2, $kind, $incarnation ?? $this->version];
        $this->used += $size;
    }

    /** The kind that a key keeps with a new value. A lock whose claim gives way to a result is a marker. */
    private function kindToKeep(string $key, int|string $ofSet = ''): ?Kind
    {
        [$value, $expiry, , , $kind] = $this->find($key) ?? ['', null, 4 => null];
        $isClaim = Kind::hasToken($value) || $expiry !== null && strlen("$value") <= 256 && strlen("$ofSet") > 256;
        return $kind === Kind::Locks && $isClaim ? Kind::Markers : $kind;
    }

    /** `$kept` is an incarnation that goes on, although it may have expired just now. */
    private function remove(string $key, ?int $kept = null): void
    {
        $entry = $this->entries[$key] ?? null;
        if ($entry !== null && $entry[5] !== $kept && is_int($entry[0]) && $entry[4] !== Kind::Locks && self::ended($entry)) {
            $this->ledgers->enter($key, $entry[5], $entry[0], $entry[1]);
        }
        $this->used -= $this->entries[$key][2] ?? 0;
        unset($this->entries[$key]);
    }

    /** Whether so many bytes more have room. What has ended makes room, then the oldest keys that `$kind` may evict. */
    private function fits(int $more, string $key, Kind $kind): bool
    {
        foreach ([null, ...$kind->evicts()] as $victims) {
            if ($this->used + $more <= $this->memory) {
                return true;
            }
            foreach ($this->entries as $other => $entry) {
                // It frees 2% more than it needs, or each write to a full store would walk all entries.
                if ($this->used + $more <= 0.98 * $this->memory) {
                    break;
                }
                if ((string)$other !== $key && ($victims === null ? self::ended($entry) : $entry[4] === $victims)) {
                    $this->remove((string)$other);
                    if ($victims !== null) {
                        $this->metrics->count('ephpm_kv_evictions_total');
                        $this->metrics->count($victims->sample('evictions'));
                    }
                }
            }
        }
        return $this->used + $more <= $this->memory;
    }
}
