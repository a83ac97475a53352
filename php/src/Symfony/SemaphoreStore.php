<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use Ephpm\Kv\Extension;
use Ephpm\Kv\Locks;
use Ephpm\Kv\Space;
use Symfony\Component\Semaphore\Exception\InvalidArgumentException;
use Symfony\Component\Semaphore\Exception\RuntimeException;
use Symfony\Component\Semaphore\Exception\SemaphoreAcquiringException;
use Symfony\Component\Semaphore\Exception\SemaphoreExpiredException;
use Symfony\Component\Semaphore\Exception\SemaphoreReleasingException;
use Symfony\Component\Semaphore\Key;
use Symfony\Component\Semaphore\PersistingStoreInterface;

/** Symfony's semaphores for the whole cluster. A key takes as many places of `ephpm_kv_lock()` as its weight. */
final class SemaphoreStore implements PersistingStoreInterface
{
    /** How long a caller with a weight has its turn, and waits for it, in seconds. */
    private const TURN_MAX = 1;

    /** @param bool $endsWithProcess whether places also end when their process dies. Otherwise a key can be passed to another process */
    public function __construct(private readonly string $prefix = 'symfony:semaphore:', private readonly bool $endsWithProcess = false)
    {
        Locks::areNative() || throw new RuntimeException('Semaphores need ephpm_kv 0.3.0 or later.');
    }

    /** @throws RuntimeException if it could not decide */
    public function save(Key $key, float $ttlInSecond): void
    {
        if ($key->getLimit() > Locks::PLACES_MAX) {
            throw new InvalidArgumentException("The limit of the semaphore \"$key\" must be at most " . Locks::PLACES_MAX . '.');
        }
        if ($this->extend($key, $ttlInSecond)) {
            return;
        }
        Space::announcePrefix($this->prefix);
        // Two callers with a weight could each get a part of the free places, and both fail. The limit holds without a turn too.
        [$turn, $holder] = ["turn:{{$this->name($key)}}", $key->getWeight() > 1 ? ephpm_kv_lock_token() : null];
        $hasTurn = $holder !== null && Locks::take($turn, $holder, self::TURN_MAX, self::TURN_MAX);
        try {
            $this->takePlaces($key, Extension::ttl($ttlInSecond));
        } finally {
            $hasTurn && Locks::releaseAsync($turn, $holder);
        }
    }

    /** @throws RuntimeException if it could not decide */
    public function putOffExpiration(Key $key, float $ttlInSecond): void
    {
        $this->extend($key, $ttlInSecond) || throw new SemaphoreExpiredException($key, 'the key does not hold its places');
    }

    public function delete(Key $key): void
    {
        for ($tokens = $this->tokens($key); ($token = array_pop($tokens)) !== null; $key->setState($this->state(), $tokens)) {
            $unlock = fn(): ?bool => Extension::logged(fn(): bool => ephpm_kv_unlock($this->name($key), $token));
            if (!Extension::overTakeover($unlock) && ephpm_kv_degraded()) {
                throw new SemaphoreReleasingException($key, ephpm_kv_degraded_reason());
            }
        }
    }

    public function exists(Key $key): bool
    {
        foreach ($this->tokens($key) as $token) {
            // The keys of places are in docs/design/locks.md.
            $place = explode(' place:', $token)[1] ?? null;
            if (Extension::fresh($place === null ? $this->name($key) : "place:{{$this->name($key)}}:$place") !== $token) {
                return false;
            }
        }
        return count($this->tokens($key)) === $key->getWeight();
    }

    /** Takes all places of the key, or none. */
    private function takePlaces(Key $key, float $ttl): void
    {
        $take = fn(): string|false => ephpm_kv_lock($this->name($key), $ttl, 0, $key->getLimit(), Locks::newHolder($this->endsWithProcess));
        for ($tokens = []; count($tokens) < $key->getWeight(); $key->setState($this->state(), $tokens)) {
            $token = Extension::logged($take);
            if (!is_string($token)) {
                $failure = ephpm_kv_degraded() ? self::undecided($key) : new SemaphoreAcquiringException($key, 'too few places are free');
                $this->delete($key);
                throw $failure;
            }
            $tokens[] = $token;
        }
    }

    /** Extends all places of the key. If one is missing, it frees the others. */
    private function extend(Key $key, float $ttl): bool
    {
        $ttl > 0 || throw new InvalidArgumentException("The TTL of the semaphore \"$key\" must be above 0, not $ttl.");
        $extend = fn(string $token): bool => Extension::logged(fn(): bool => ephpm_kv_extend_lock($this->name($key), $token, Extension::ttl($ttl)))
            || ephpm_kv_degraded() && throw self::undecided($key);
        $hasAll = count(array_filter($this->tokens($key), $extend)) === $key->getWeight();
        $hasAll || $this->delete($key);
        return $hasAll;
    }

    /** @return list<string> */
    private function tokens(Key $key): array
    {
        return $key->hasState($this->state()) ? $key->getState($this->state()) : [];
    }

    private function state(): string
    {
        return self::class . $this->prefix;
    }

    private function name(Key $key): string
    {
        return Extension::key($this->prefix . $key, Locks::SEMAPHORE_KEY_MAX);
    }

    private static function undecided(Key $key): RuntimeException
    {
        return new RuntimeException("Cannot decide on the semaphore \"$key\": " . ephpm_kv_degraded_reason());
    }
}
