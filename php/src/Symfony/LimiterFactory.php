<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use DateTimeImmutable;
use Symfony\Component\RateLimiter\LimiterInterface;
use Symfony\Component\RateLimiter\Policy\NoLimiter;

/**
 * Makes a limiter for each key, of the settings that Symfony's own factory has: `id`, `policy` (`fixed_window`, `sliding_window`,
 * `no_limit` or `token_bucket`), `limit`, and `interval` (or `rate` for a token bucket: `['interval' => '1 minute', 'amount' => 10]`).
 * It also has the policy `allowance` of ephpm_ratelimit(), with the settings of `fixed_window`.
 */
final class LimiterFactory implements Factory
{
    private readonly string $policy;
    private readonly float $seconds;

    /** @param array{id: string, policy: string, limit?: int, interval?: string, rate?: array{interval: string, amount?: int}} $config */
    public function __construct(private readonly array $config)
    {
        if (isset($config['anchor_at'])) {
            throw new \InvalidArgumentException("anchor_at needs Symfony's own factory, with a LimiterStorage.");
        }
        $policies = [
            'fixed_window' => 'fixed', 'sliding_window' => 'sliding', 'token_bucket' => 'gcra', 'allowance' => 'allowance', 'no_limit' => 'none',
        ];
        $this->policy = $policies[$config['policy']]
            ?? throw new \InvalidArgumentException("\"$config[policy]\" is no policy: " . implode(', ', array_keys($policies)));
        if ($this->policy === 'gcra') {
            // The time in which an empty bucket is full again.
            $this->seconds = self::seconds($config['rate']['interval']) * $config['limit'] / ($config['rate']['amount'] ?? 1);
        } elseif ($this->policy !== 'none') {
            $this->seconds = self::seconds($config['interval']);
        }
    }

    public function create(?string $key = null): LimiterInterface
    {
        if ($this->policy === 'none') {
            return new NoLimiter();
        }
        return new Limiter("{$this->config['id']}-$key", $this->config['limit'], $this->seconds, $this->policy);
    }

    private static function seconds(string $interval): float
    {
        $then = @(new DateTimeImmutable('@0'))->modify("+$interval");
        if (!$then || $then->getTimestamp() <= 0) {
            throw new \InvalidArgumentException("\"$interval\" is no interval, as \"1 minute\" is.");
        }
        return $then->getTimestamp();
    }
}
