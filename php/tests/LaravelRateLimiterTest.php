<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\RateLimiter;
use Illuminate\Cache\ArrayStore;
use Illuminate\Cache\Repository;
use PHPUnit\Framework\TestCase;

/** What Laravel's documentation says of the RateLimiter facade. */
final class LaravelRateLimiterTest extends TestCase
{
    use Elapsed;

    private RateLimiter $limiter;

    protected function setUp(): void
    {
        $this->limiter = new RateLimiter(new Repository(new ArrayStore()));
        $this->limiter->clear('user:1');
    }

    public function testItAllowsSoManyAttempts(): void
    {
        $sent = 0;
        for ($i = 0; $i < 7; $i++) {
            $last = $this->limiter->attempt('user:1', 5, function () use (&$sent): void {
                $sent++;
            });
        }
        $this->assertSame([5, false, true], [$sent, $last, $this->limiter->tooManyAttempts('user:1', 5)]);
        $this->assertSame([0, 1], [$this->limiter->remaining('user:1', 5), $this->limiter->retriesLeft('user:1', 6)]);
        $this->assertLeftOf(60, $this->limiter->availableIn('user:1'));
        $this->limiter->clear('user:1');
        $this->assertSame([0, 0, false], [
            $this->limiter->attempts('user:1'), $this->limiter->availableIn('user:1'), $this->limiter->tooManyAttempts('user:1', 5),
        ]);
    }

    public function testItCountsInSteps(): void
    {
        $this->assertSame([1, 4, 3], [
            $this->limiter->hit('user:1'), $this->limiter->increment('user:1', amount: 3), $this->limiter->decrement('user:1'),
        ]);
    }

    public function testARefundGivesBackNoMoreThanWasTaken(): void
    {
        $this->assertSame([0, -2], [$this->limiter->decrement('user:1'), ephpm_kv_ttl('laravel:limit:user:1')], 'it opens no window');
        $this->assertSame([2, 0, 0, 0, 1], [
            $this->limiter->increment('user:1', 600, 2), $this->limiter->decrement('user:1', 5, 3), $this->limiter->increment('user:1', 5, -1),
            $this->limiter->decrement('user:1', 5, PHP_INT_MAX), $this->limiter->hit('user:1', 600),
        ]);
        $this->assertLeftOf(600, ephpm_kv_ttl('laravel:limit:user:1'));
        $this->assertLeftOf(600, $this->limiter->availableIn('user:1'));
    }

    public function testAFractionOfAHitCounts(): void
    {
        $this->assertSame([1, 1], [$this->limiter->increment('user:1', 60, 0.5), $this->limiter->decrement('user:1', 60, 0.5)]);
    }

    public function testAnAttemptHasLaravelsResult(): void
    {
        $laravels = new \Illuminate\Cache\RateLimiter(new Repository(new ArrayStore()));
        foreach ([null, false, 0, '', 'sent', 'one too many'] as $result) {
            $this->assertSame($laravels->attempt('user:1', 5, fn() => $result), $this->limiter->attempt('user:1', 5, fn() => $result));
        }
    }

    public function testAnAttemptThatThrowsIsGivenBackToItsOwnWindowOnly(): void
    {
        $fail = function (int $window, \Closure $before): int {
            try {
                $this->limiter->attempt('user:1', 5, static fn() => $before() . throw new \DomainException(), $window);
            } catch (\DomainException) {
                return $this->limiter->attempts('user:1');
            }
        };
        $this->assertSame(0, $fail(600, static fn() => null));
        $this->limiter->clear('user:1');
        $this->assertSame(1, $fail(1, function (): void {
            for ($until = hrtime(true) + 60e9; ephpm_kv_exists('laravel:limit:user:1'); usleep(5_000)) {
                $this->assertLessThan($until, hrtime(true), 'the window does not end');
            }
            $this->limiter->hit('user:1');
        }));
    }

    /** Over two ends of a window: at no moment is there a counter without its end. */
    public function testACounterAlwaysEnds(): void
    {
        [$begun, $windows, $before, $seen] = [hrtime(true), 0, 0, 0];
        while ($windows < 3) {
            $hits = $this->limiter->hit('user:1', 1);
            $left = ephpm_kv_pttl('laravel:limit:user:1');
            $this->assertNotSame(-1, $left);
            $this->assertLessThanOrEqual(1000, $left);
            $seen += (int)($left > 0);
            $windows += (int)($hits <= $before || $before === 0);
            $before = $hits;
            // The short run spins only around the end of a window.
            getenv('EPHPM_KV_TEST_FULL') || $windows === 3 || usleep(1000 * max(0, $left - 30));
            $this->assertLessThan(60e9, hrtime(true) - $begun, 'the windows do not end');
        }
        $this->assertGreaterThan(0, $seen, 'the counter has another key');
    }

    /** Processes that are killed while they count at the ends of windows leave no counter without its end either. */
    public function testACounterAlwaysEndsWhoeverIsKilled(): void
    {
        if (!extension_loaded('ephpm_kv')) {
            // With the polyfill each process counts for itself.
            $this->expectNotToPerformAssertions();
            return;
        }
        $windows = (int)(getenv('EPHPM_KV_WINDOWS') ?: 1_000);
        $keys = array_map(static fn(int $number): string => "killed:$number", range(1, 500));
        $count = function () use ($keys): never {
            while (true) {
                if ($this->limiter->hit($keys[array_rand($keys)], 1) === 1) {
                    ephpm_kv_incr('killed:windows');
                }
            }
        };
        [$children, $killed, $seen, $begun] = [[], 0, 0, hrtime(true)];
        try {
            while ((int)ephpm_kv_get('killed:windows') < $windows) {
                while (count($children) < 3) {
                    $child = pcntl_fork();
                    $child === 0 ? $count() : $children[] = $child;
                }
                usleep(random_int(1_000, 20_000));
                posix_kill($children[0], 9);
                pcntl_waitpid(array_shift($children), $status);
                $killed++;
                foreach ($keys as $key) {
                    $left = ephpm_kv_pttl("laravel:limit:$key");
                    $this->assertNotSame(-1, $left, "$key, after $killed were killed");
                    $seen += (int)($left > 0);
                }
                $this->assertLessThan(60e9 + 10e6 * $windows, hrtime(true) - $begun, 'the windows do not end');
            }
        } finally {
            foreach ($children as $child) {
                posix_kill($child, 9);
                pcntl_waitpid($child, $status);
            }
        }
        $this->assertGreaterThan(0, $seen, 'the counters have other keys');
    }
}
