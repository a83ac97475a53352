<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * The keys of one cache, and its values with their types. A clear touches no other cache.
 *
 * A key is the prefix, the generation, a colon and the name. So the cache `tenant:1:` lies inside generation 1 of the cache `tenant:`.
 * Such a cache announces itself with its generation key, and a clear of the outer cache spares it.
 *
 * @internal
 */
final class Space
{
    private const GENERATION = 'generation';
    /** The longest prefix whose keys a clear deletes. A longer one might not fit into a pattern. */
    private const PREFIX_MAX = 480;

    private readonly string $generation;
    /** The generation at the last look. */
    private ?string $seen = null;

    /** @param 'cache'|'keep' $kind */
    public function __construct(
        public readonly string $prefix,
        private readonly Codec $codec = new Codec(),
        private readonly string $kind = 'cache',
    ) {
        Extension::checkKind($kind);
        $this->generation = Extension::key($prefix . self::GENERATION);
    }

    /** The key of the cluster that stands for $key: another one after each {@see clear()}. */
    public function name(string $key): string
    {
        return $this->nameIn($this->current(), $key);
    }

    /** Reads the generation. Under a lock that costs a round trip, unless it is part of {@see call()}. */
    public function current(): string
    {
        return $this->seen = @ephpm_kv_get($this->generation) ?? '0';
    }

    /** The generation of the last call. */
    public function seen(): string
    {
        return $this->seen ?? $this->current();
    }

    /** Announces keys that have no generation. The `#` keeps the announcement apart from a key named "generation". */
    public static function announcePrefix(string $prefix): void
    {
        (new self("$prefix#"))->announce();
    }

    /** Protects the keys under this prefix from the clear of another cache. Call it before a write. */
    public function announce(): void
    {
        // Only a prefix with a digit before a colon can lie inside a generation.
        if (preg_match('/\d:/', $this->prefix) && Calls::copies($this->generation) === [null]) {
            @ephpm_kv_exists($this->generation) || @ephpm_kv_incr($this->generation, 0);
        }
    }

    /** Hides all keys in one step, and then frees their memory. What cannot be deleted safely is left to eviction. */
    public function clear(): bool
    {
        $generation = Extension::logged(fn(): int|false => ephpm_kv_incr($this->generation)) ?? false;
        if ($generation !== false && strlen($this->prefix) <= self::PREFIX_MAX && function_exists('ephpm_kv_scan')) {
            $this->deleteOwn($this->prefix . ($generation - 1) . ':');
        }
        return $generation !== false;
    }

    /** @return array{mixed}|null the value in a list; null if it is absent or unreadable */
    public function get(string $key, bool $fresh = false): ?array
    {
        $stored = $fresh || Locks::areHeld() ? $this->read([$key], $fresh)[$key] : @ephpm_kv_get($this->name($key));
        return $this->codec->decode($stored);
    }

    /**
     * @param list<string> $keys
     * @return array<array{mixed}|null> by key, as with {@see get()}
     */
    public function getMany(array $keys, bool $fresh = false): array
    {
        return array_map($this->codec->decode(...), $this->read($keys, $fresh));
    }

    /**
     * False if a value cannot be serialized or stored. Its older value is deleted then, unless it is kept.
     *
     * @param array<array{mixed, int|float|null}> $entries by key: the value and its seconds; 0 or less deletes it
     * @param ?string $generation null for the current one
     */
    public function set(array $entries, ?string $generation = null): bool
    {
        $calls = [];
        $areSerialized = true;
        foreach ($entries as $key => [$value, $ttl]) {
            try {
                $hasExpired = $ttl !== null && $ttl <= 0;
                $calls[$key] = $hasExpired ? ['del'] : Calls::set($this->codec->encode($value), $ttl ?? 0, $this->kind);
            } catch (\Exception $exception) {
                Extension::log("cannot serialize a value: {$exception->getMessage()}");
                $this->kind === 'keep' || $calls[$key] = ['del'];
                $areSerialized = false;
            }
        }
        return $this->write($calls, $generation) && $areSerialized;
    }

    /** True if the keys are gone, also if they were not there. */
    public function delete(string ...$keys): bool
    {
        return $this->write(array_fill_keys($keys, ['del']));
    }

    /** @param array<array> $calls sets and deletes by key. The result is false if any was refused */
    public function write(array $calls, ?string $generation = null): bool
    {
        in_array('set', array_column($calls, 0), true) && $this->announce();
        $results = $generation === null ? $this->call($calls) : Calls::run($this->byName($generation, $calls));
        return !in_array(null, $results, true);
    }

    /**
     * {@see Calls::run()} for keys of this cache.
     *
     * Under a lock the generation is read at its owner. So the calls guess it, and the same round trip checks that.
     */
    public function call(array $calls): array
    {
        $mayGuess = Locks::areHeld() && Calls::areParallel();
        $guess = $mayGuess ? Calls::copies($this->generation)[0] ?? $this->seen : null;
        if ($guess !== null) {
            $guessed = $this->byName($guess, $calls);
            $results = Calls::run($guessed + [$this->generation => ['get']]);
            if ((array_pop($results) ?? '0') === $guess) {
                $this->seen = $guess;
                return array_combine(array_keys($calls), $results);
            }
            Extension::delete(...array_keys(array_filter($guessed, static fn(array $it): bool => $it[0] === 'set')));
        }
        return array_combine(array_keys($calls), Calls::run($this->byName($this->current(), $calls)));
    }

    /**
     * @param list<string> $keys
     * @return array<?string> the bytes by key
     */
    private function read(array $keys, bool $fresh): array
    {
        if ($fresh || Locks::areHeld() && Calls::areParallel()) {
            return $this->call(array_fill_keys($keys, [$fresh ? 'get_fresh' : 'get']));
        }
        $byName = $this->byName($this->current(), array_combine($keys, $keys));
        return array_combine($byName, Extension::many(array_keys($byName)));
    }

    private function nameIn(string $generation, int|string $key): string
    {
        return Extension::key("$this->prefix$generation:$key");
    }

    private function byName(string $generation, array $byKey): array
    {
        $byName = [];
        foreach ($byKey as $key => $item) {
            $byName[$this->nameIn($generation, $key)] = $item;
        }
        return $byName;
    }

    /** Deletes the keys that begin with `$old`, except those of other caches. */
    private function deleteOwn(string $old): void
    {
        $others = $this->othersInside($old);
        if ($others === []) {
            Extension::deletePrefix($old);
        } elseif ($others !== null) {
            $cursor = '0';
            do {
                [$cursor, $keys] = @ephpm_kv_scan($cursor, self::literal($old) . '*');
                foreach ($keys as $key) {
                    self::hasPrefix($key, $others) || @ephpm_kv_del(Extension::key($key));
                }
            } while ($cursor !== '0' && !ephpm_kv_degraded());
        }
    }

    /** @return array<true>|null as keys, how the keys of other caches under `$old` begin; null if some may be missing */
    private function othersInside(string $old): ?array
    {
        $keys = @ephpm_kv_keys(self::literal($this->prefix) . '*' . self::GENERATION);
        // A list has stars in place of what looks like a session id. If it lacks our own key, it may lack others too.
        if (ephpm_kv_degraded() || !in_array($this->generation, $keys, true)) {
            return null;
        }
        $starts = [];
        foreach (array_filter($keys, static fn(string $key): bool => str_starts_with($key, $old)) as $key) {
            $prefix = substr($key, 0, -strlen(self::GENERATION));
            if (str_contains($prefix, '***') || str_ends_with($prefix, '#')) {
                $starts[rtrim(explode('***', $prefix)[0], '#')] = true;
            } elseif (is_numeric(@ephpm_kv_get($key))) {
                // A cached value can be named like a generation key too, but it is rarely an integer.
                foreach ([...range(0, 9), 'lock:', self::GENERATION] as $start) {
                    $starts[$prefix . $start] = true;
                }
            }
        }
        return $starts;
    }

    /** @param array<true> $prefixes by prefix */
    private static function hasPrefix(string $key, array $prefixes): bool
    {
        for ($length = strlen($key); $length > 0; $length--) {
            if (isset($prefixes[substr($key, 0, $length)])) {
                return true;
            }
        }
        return false;
    }

    private static function literal(string $text): string
    {
        return addcslashes($text, '*?[\\');
    }
}
