<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Symfony\Limiter;
use Ephpm\Kv\Symfony\LimiterFactory;
use PHPUnit\Framework\TestCase;
use Symfony\Component\RateLimiter\CompoundLimiter;
use Symfony\Component\RateLimiter\Exception\RateLimitExceededException;
use Symfony\Component\RateLimiter\Exception\MaxWaitDurationExceededException;

final class SymfonyLimiterTest extends TestCase
{
    use Elapsed;

    /** @return iterable<string, array{array<string, mixed>, int}> settings, and seconds until one more is allowed */
    public static function policies(): iterable
    {
        yield 'fixed window' => [['policy' => 'fixed_window', 'interval' => '1 hour'], 3600];
        yield 'sliding window' => [['policy' => 'sliding_window', 'interval' => '1 hour'], 4800];
        yield 'token bucket' => [['policy' => 'token_bucket', 'rate' => ['interval' => '10 minutes', 'amount' => 2]], 300];
        yield 'allowance' => [['policy' => 'allowance', 'interval' => '1 hour'], 3600];
    }

    /**
     * @dataProvider policies
     * @param array<string, mixed> $config
     */
    public function testItDecidesByEachPolicy(array $config, int $retry): void
    {
        $limiter = (new LimiterFactory($config + ['id' => 'api', 'limit' => 3]))->create($config['policy']);
        $limiter->reset();
        $this->assertSame(3, $limiter->consume(0)->getRemainingTokens());
        $this->assertTrue($limiter->consume(2)->isAccepted());
        $last = $limiter->consume();
        $this->assertSame([true, 0, 3], [$last->isAccepted(), $last->getRemainingTokens(), $last->getLimit()]);
        $refused = $limiter->consume();
        $this->assertFalse($refused->isAccepted());
        $this->assertLeftOf($retry, (float)$refused->getRetryAfter()->format('U.u') - microtime(true));
        // Asking is free, also when nothing is left.
        $this->assertTrue($limiter->consume(0)->isAccepted());
        $this->assertLeftOf($retry, $limiter->consume(0)->getRetryAfter()->getTimestamp() - time());
        $this->expectException(RateLimitExceededException::class);
        $refused->ensureAccepted();
    }

    public function testReservationsQueueAndOthersComeAfterThem(): void
    {
        $times = ['fixed' => [0, 0, 60, 60, 120, 120], 'gcra' => [0, 0, 30, 60, 90, 120], 'sliding' => [0, 0, 90, 120, 150, 180]];
        foreach ($times + ['allowance' => $times['fixed']] as $policy => $expected) {
            $limiter = new Limiter("queue-$policy", 2, 60, $policy);
            $waits = array_map(static fn(): float => $limiter->reserve()->getWaitDuration(), range(1, 5));
            $refused = $limiter->consume();
            array_map($this->assertLeftOf(...), $expected, [...$waits, $refused->getRetryAfter()->getTimestamp() - time()]);
            $limiter->reset();
            $this->assertSame([false, true], [$refused->isAccepted(), $limiter->consume(2)->isAccepted()]);
        }
    }

    public function testAWorkerWaitsForItsTokens(): void
    {
        [$limiter, $begun] = [new Limiter('worker', 2, 0.1), microtime(true)];
        array_map(static fn() => $limiter->reserve()->wait(), range(1, 7));
        $this->assertGreaterThan(0.28, microtime(true) - $begun);
        $this->assertTrue((new LimiterFactory(['id' => 'free', 'policy' => 'no_limit']))->create()->consume(1 << 40)->isAccepted());
    }

    public function testItWorksInACompoundLimiter(): void
    {
        $factory = new LimiterFactory(['id' => 'both', 'policy' => 'fixed_window', 'limit' => 2, 'interval' => '1 minute']);
        $both = new CompoundLimiter([$factory->create('a'), $factory->create('b')]);
        $this->assertTrue($both->consume(2)->isAccepted());
        $this->assertFalse($both->consume()->isAccepted());
        $both->reset();
        $this->assertTrue($both->consume()->isAccepted());
    }

    public function testItRefusesWhatCannotBe(): void
    {
        $limiter = new Limiter('few', 2, 60);
        foreach ([
            \InvalidArgumentException::class => fn() => $limiter->consume(3),
            MaxWaitDurationExceededException::class => fn() => [($one = new Limiter('one', 1, 60))->reserve(), $one->reserve(1, 30)],
        ] as $expected => $call) {
            try {
                $call();
                $this->fail("no $expected");
            } catch (\Exception $exception) {
                $this->assertInstanceOf($expected, $exception);
            }
        }
        $this->assertSame(2, $limiter->consume(0)->getRemainingTokens());
        $this->expectException(\InvalidArgumentException::class);
        new LimiterFactory(['id' => 'none', 'policy' => 'leaky', 'limit' => 1, 'interval' => '1 minute']);
    }
}
