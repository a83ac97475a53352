<?php

declare(strict_types=1);

namespace Ephpm\Kv;

use DateInterval;
use DateTimeImmutable;
use DateTimeInterface;
use Psr\Cache\CacheItemInterface;

/** An item of a {@see Pool}. */
final class Item implements CacheItemInterface
{
    /** Unix time in seconds; null: it stays. */
    private ?float $expiresAt = null;

    /** @internal made by the pool */
    public function __construct(private readonly string $key, private bool $isHit = false, private mixed $value = null)
    {
    }

    public function getKey(): string
    {
        return $this->key;
    }

    public function get(): mixed
    {
        return $this->value;
    }

    public function isHit(): bool
    {
        return $this->isHit;
    }

    public function set($value): static
    {
        $this->value = $value;
        return $this;
    }

    public function expiresAt($expiration): static
    {
        if ($expiration !== null && !$expiration instanceof DateTimeInterface) {
            throw new InvalidKey('an expiration is null or a DateTimeInterface, not ' . get_debug_type($expiration));
        }
        $this->expiresAt = $expiration === null ? null : (float)$expiration->format('U.u');
        return $this;
    }

    public function expiresAfter($time): static
    {
        if ($time instanceof DateInterval) {
            return $this->expiresAt((new DateTimeImmutable())->add($time));
        }
        if ($time !== null && !is_int($time)) {
            throw new InvalidKey('a time is null, an int or a DateInterval, not ' . get_debug_type($time));
        }
        $this->expiresAt = $time === null ? null : microtime(true) + $time;
        return $this;
    }

    /** @internal the pool has stored it */
    public function markSaved(): void
    {
        $this->isHit = true;
    }

    /** @internal null: it stays */
    public function secondsLeft(): ?float
    {
        return $this->expiresAt === null ? null : $this->expiresAt - microtime(true);
    }

    /** @internal as it would come back once it is saved */
    public function asStored(): self
    {
        if (($this->secondsLeft() ?? 1) <= 0) {
            return new self($this->key);
        }
        $stored = new self($this->key, true, unserialize(serialize($this->value)));
        $stored->expiresAt = $this->expiresAt;
        return $stored;
    }
}
