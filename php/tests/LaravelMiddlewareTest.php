<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Closure;
use Ephpm\Kv\Laravel\Provider;
use Ephpm\Kv\Laravel\Throttle;
use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Http\Response;
use Illuminate\Routing\Middleware\ThrottleRequests;
use PHPUnit\Framework\TestCase;

/** What holds for `throttle` and for our middleware. A request inside another one stands for a simultaneous one. */
final class LaravelMiddlewareTest extends TestCase
{
    private Application $app;

    protected function setUp(): void
    {
        $this->app = new Application();
        $stores = ['array' => ['driver' => 'array']];
        $this->app->instance('config', new Repository(['cache' => ['default' => 'ephpm_kv', 'prefix' => uniqid(), 'stores' => $stores]]));
        array_map($this->app->register(...), [CacheServiceProvider::class, Provider::class]);
    }

    public static function middlewares(): array
    {
        return [
            [[ThrottleRequests::class]], [[Throttle::class]],
            [[Throttle::class, 1, 'sliding']], [[Throttle::class, 1, 'gcra']], [[Throttle::class, 1, 'allowance']],
        ];
    }

    /** @dataProvider middlewares */
    public function testARunningRequestHasAPlaceAndOnlyItsResponseCounts(array $middleware): void
    {
        $send = $this->route($middleware, self::notFound(2));
        $this->assertSame([429, 429], [$send(fn() => $send(fn() => $send(200))), $send(fn() => $send(fn() => $send(200)))]);
        $this->assertSame([200, 200, 200, 404], array_map($send, [200, 200, 200, 404]));
        $this->assertSame([429, 200, 404, 429], array_map($send, [fn() => $send(404), 200, 404, 200]));
    }

    /** @dataProvider middlewares */
    public function testARequestThatThrowsFreesItsPlace(array $middleware): void
    {
        $send = $this->route($middleware, self::notFound(1));
        try {
            $send(fn() => $this->assertSame(429, $send(200)) ?? throw new \DomainException());
        } catch (\DomainException) {
            $this->assertSame([404, 429], array_map($send, [404, 404]));
        }
    }

    /** @dataProvider middlewares */
    public function testARefusedRequestCostsTheOtherLimitsNothing(array $middleware): void
    {
        $send = $this->route($middleware, Limit::perHour(3)->by('all'), self::notFound(1));
        $this->assertSame([429, 200, 200, 429], array_map($send, [fn() => max(array_map($send, [200, 200, 200])), 200, 200, 200]));
    }

    /** @dataProvider middlewares */
    public function testLimitsMayShareAKeyOrBeZero(array $middleware): void
    {
        $this->assertSame([200, 429], array_map($this->route($middleware, Limit::perHour(9), Limit::perMinute(1)), [200, 200]));
        $this->assertSame([200, 429], array_map($this->route($middleware, Limit::perMinute(0)), [200, 200]));
    }

    public function testAllowanceDecidesOnlyLimitsWithoutAfter(): void
    {
        $allowed = static fn(): int => (int)explode('{policy="allowance",decision="allowed"} ', ephpm_kv_metrics())[1];
        foreach ([[Limit::perHour(2), 2], [self::notFound(2), 0]] as [$limit, $expected]) {
            $before = $allowed();
            $this->assertSame([404, 404, 429], array_map($this->route([Throttle::class, 1, 'allowance'], $limit), [404, 404, 404]));
            $this->assertSame($expected, $allowed() - $before);
        }
    }

    public function testAnotherStoreKeepsLaravelsMiddleware(): void
    {
        $this->app['config']->set('cache.limiter', 'array');
        $this->assertSame(ThrottleRequests::class, $this->app->make(ThrottleRequests::class)::class);
    }

    private static function notFound(int $most): Limit
    {
        return (new LimitAfter('errors', $most))->after(static fn(Response $response): bool => $response->status() === 404);
    }

    /** @return Closure(int|Closure): int sends a request whose controller gives this status, and returns the client's status */
    private function route(array $middleware, Limit ...$limits): Closure
    {
        $name = uniqid();
        return fn(int|Closure $status): int
            => LimitAfter::send($this->app, $middleware, $name, $limits, static fn(): Response => new Response('', value($status)));
    }
}
