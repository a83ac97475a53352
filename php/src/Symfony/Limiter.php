<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use DateTimeImmutable;
use Ephpm\Kv\Extension;
use Ephpm\Kv\Task;
use Symfony\Component\RateLimiter\Exception\MaxWaitDurationExceededException;
use Symfony\Component\RateLimiter\LimiterInterface;
use Symfony\Component\RateLimiter\RateLimit;
use Symfony\Component\RateLimiter\Reservation;

/**
 * A Symfony limiter that all hosts share and that decides in one step. Symfony's own need a lock: see {@see LimiterStorage}.
 */
final class Limiter implements LimiterInterface
{
    /** @var array{key: string, limit: int, window: float, policy: string} */
    private readonly array $rule;
    /** While this key exists, its {@see Reservations} decide. It expires when the limit is full again. */
    private readonly string $reservationsKey;

    /**
     * @param string $id    the client or resource
     * @param int $limit    tokens per interval
     * @param float $seconds the interval
     * @param string $policy as ephpm_ratelimit() has it: fixed, sliding, gcra or allowance
     */
    public function __construct(
        private readonly string $id,
        private readonly int $limit,
        float $seconds,
        string $policy = 'fixed',
    ) {
        if ($limit < 1) {
            throw new \InvalidArgumentException("The limit of \"$id\" must be at least 1, not $limit.");
        }
        $this->rule = [
            'key' => Extension::key($id), 'limit' => min(Extension::LIMIT_MAX, $limit), 'window' => Extension::ttl($seconds), 'policy' => $policy,
        ];
        $this->reservationsKey = Extension::key("reserved:$id");
    }

    /** Without a quorum no future token can be reserved. Then this call itself waits for the tokens. */
    public function reserve(int $tokens = 1, ?float $maxTime = null): Reservation
    {
        if ($tokens > $this->limit) {
            throw new \InvalidArgumentException("Cannot take more tokens ($tokens) than the limit of \"$this->id\" has ($this->limit).");
        }
        $until = microtime(true) + ($maxTime ?? INF);
        while (true) {
            // Most limits never have a reservation, and must not pay a call for that.
            if (@ephpm_kv_exists($this->reservationsKey) && $reservation = $this->queue($tokens, $until)) {
                return $reservation;
            }
            $decision = @ephpm_ratelimit(...$this->rule, cost: $tokens);
            $now = microtime(true);
            if ($decision['allowed']) {
                $next = $decision['remaining'] > 0 ? $decision : @ephpm_ratelimit_peek(...$this->rule);
                return new Reservation($now, $this->state($decision['remaining'], $now + $next['retry_after'], true));
            }
            $this->checkTime($now + $decision['retry_after'], $until, $decision['remaining']);
            $first = $this->reservations(0, $this->rule['limit'] - $decision['remaining']);
            $first->start = $now + $decision['retry_after'] - $first->timeOf($tokens);
            if ($reservation = $this->queue($tokens, $until, $first)) {
                return $reservation;
            }
            Task::sleep((int)(1e6 * min(1, $decision['retry_after'])));
        }
    }

    /** 0 tokens take nothing, and say what is left and when the next token is there. */
    public function consume(int $tokens = 1): RateLimit
    {
        try {
            return $this->reserve($tokens, 0)->getRateLimit();
        } catch (MaxWaitDurationExceededException $refusal) {
            return $refusal->getRateLimit();
        }
    }

    public function reset(): void
    {
        Extension::logged(fn(): bool => ephpm_ratelimit_reset($this->rule['key']));
        Extension::delete($this->reservationsKey);
    }

    /** Takes the tokens after those that are reserved. Null: none are and there is no `$first`, or they cannot be stored. */
    private function queue(int $tokens, float $until, ?Reservations $first = null): ?Reservation
    {
        // A try that loses to another process does not count: the caller would go on to take tokens that are reserved.
        for ($tries = 0, $stored = null; $tries < 100; $tries += (int)($stored === $before)) {
            [$before, $stored] = [$stored, Extension::fresh($this->reservationsKey)];
            if ($stored === null && $first === null) {
                return null;
            }
            $queue = $stored === null ? clone $first : $this->reservations(...json_decode($stored));
            $now = microtime(true);
            $time = $tokens > 0 ? max($now, $queue->timeOf($tokens)) : $now;
            $this->checkTime($time, max($now, $until), $queue->remaining($now));
            $queue->taken += $tokens;
            $ttl = Extension::ttl(max(0.001, $queue->timeOf($this->rule['limit']) - $now));
            $new = json_encode([$queue->start, $queue->taken]);
            if ($tokens === 0 || @ephpm_kv_cas($this->reservationsKey, $stored, $new, $ttl, ...Extension::kind('limit'))) {
                $retry = $time > $now ? $time : max($now, $queue->timeOf(1));
                return new Reservation($time, $this->state($queue->remaining($now), $retry, $time === $now));
            }
            if (ephpm_kv_degraded()) {
                break;
            }
        }
        return null;
    }

    private function reservations(float $start, int $taken): Reservations
    {
        $isFixed = in_array($this->rule['policy'], ['fixed', 'allowance'], true);
        return new Reservations($this->rule['limit'], $this->rule['window'], $isFixed, $start, $taken);
    }

    private function checkTime(float $time, float $until, int $remaining): void
    {
        if ($time > $until) {
            $text = sprintf('The limit has these tokens in %.1F s, which is later than allowed.', $time - microtime(true));
            throw new MaxWaitDurationExceededException($text, $this->state($remaining, $time, false));
        }
    }

    private function state(int $remaining, float $retry, bool $accepted): RateLimit
    {
        return new RateLimit($remaining, DateTimeImmutable::createFromFormat('U.u', sprintf('%.6F', $retry)), $accepted, $this->limit);
    }
}
