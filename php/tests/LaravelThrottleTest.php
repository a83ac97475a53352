<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\RateLimiter;
use Ephpm\Kv\Laravel\Throttle;
use Illuminate\Cache\ArrayStore;
use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Cache\Repository;
use Illuminate\Http\Exceptions\ThrottleRequestsException;
use Illuminate\Http\Request;
use Illuminate\Http\Response;
use Illuminate\Routing\Exceptions\MissingRateLimiterException;
use PHPUnit\Framework\TestCase;

final class LaravelThrottleTest extends TestCase
{
    use Elapsed;

    private RateLimiter $limiter;
    private Throttle $throttle;
    private int $served = 0;

    protected function setUp(): void
    {
        $this->limiter = new RateLimiter(new Repository(new ArrayStore()));
        $this->throttle = new Throttle($this->limiter);
    }

    /** A request from this address, through the middleware with these arguments. */
    private function request(string $address, mixed ...$arguments): Response
    {
        $request = Request::create('/', server: ['REMOTE_ADDR' => $address]);
        return $this->throttle->handle($request, function (): Response {
            $this->served++;
            return new Response('served');
        }, ...$arguments);
    }

    public function testEachAddressHasItsLimit(): void
    {
        $last = $this->request('192.0.2.1', '2', '1');
        $this->assertSame(['2', '1'], [$last->headers->get('X-RateLimit-Limit'), $last->headers->get('X-RateLimit-Remaining')]);
        $this->request('192.0.2.1', '2', '1');
        $this->request('192.0.2.2', '2', '1');
        try {
            $this->request('192.0.2.1', '2', '1');
            $this->fail('a third request is allowed');
        } catch (ThrottleRequestsException $exception) {
            $this->assertSame(429, $exception->getStatusCode());
            $headers = $exception->getHeaders();
            $this->assertSame([2, 0], [$headers['X-RateLimit-Limit'], $headers['X-RateLimit-Remaining']]);
            $this->assertLeftOf(60, $headers['Retry-After']);
            $this->assertLeftOf(60, $headers['X-RateLimit-Reset'] - time());
        }
        $this->assertSame(3, $this->served);
    }

    public function testNamedLimitsCountTogether(): void
    {
        $this->limiter->for('api', fn(Request $request) => [
            Limit::perMinute(5)->by('everybody')->response(fn($request, array $headers) => new Response('busy', 503, $headers)),
            Limit::perMinute(2)->by($request->ip()),
        ]);
        $this->request('192.0.2.1', 'api');
        $this->request('192.0.2.1', 'api');
        for ($i = 0; $i < 9; $i++) {
            try {
                $this->request('192.0.2.1', 'api');
                $this->fail('a third request is allowed');
            } catch (ThrottleRequestsException) {
            }
        }
        // What one address was refused has cost the others nothing.
        $this->request('192.0.2.2', 'api');
        $this->request('192.0.2.2', 'api');
        $this->assertSame(200, $this->request('192.0.2.3', 'api')->getStatusCode());
        $busy = $this->request('192.0.2.3', 'api');
        $this->assertSame([503, 'busy'], [$busy->getStatusCode(), $busy->getContent()]);
        $this->assertNotNull($busy->headers->get('Retry-After'));
        $this->assertSame(5, $this->served);
    }

    public function testLimitsMeanWhatTheyMeanInLaravel(): void
    {
        $after = (new LimitAfter('', 1))->after(fn(): bool => $this->served === 3);
        $cases = ['shared' => [Limit::perMinute(2), 2], 'zero' => [Limit::perMinute(0), 1], 'null' => [null, 5], 'after' => [$after, 3]];
        foreach ($cases as $name => [$limit, $expected]) {
            $this->limiter->for($name, static fn() => $limit);
            for ($this->served = $client = 0; $client < 5; $client++) {
                try {
                    $this->request("192.0.2.$client", $name);
                } catch (ThrottleRequestsException) {
                }
            }
            $this->assertSame($expected, $this->served, $name);
        }
    }

    public function testALimiterMayAllowEverythingOrAnswerItself(): void
    {
        $this->limiter->for('free', fn() => Limit::none());
        $this->limiter->for('closed', fn() => new Response('closed', 403));
        $this->assertSame(['served', 'closed'], [
            $this->request('192.0.2.1', 'free')->getContent(), $this->request('192.0.2.1', 'closed')->getContent(),
        ]);
        $laravels = MissingRateLimiterException::class;
        $this->expectException(class_exists($laravels) ? $laravels : \InvalidArgumentException::class);
        $this->request('192.0.2.1', 'unheard of');
    }

    /** @depends testALimiterMayAllowEverythingOrAnswerItself */
    public function testAMissingLimiterIsLaravelsExceptionWhereItHasOne(): void
    {
        class_exists(MissingRateLimiterException::class) || require __DIR__ . '/missing_limiter.php';
        $this->expectExceptionObject(MissingRateLimiterException::forLimiter('unheard of'));
        $this->request('192.0.2.1', 'unheard of');
    }
}
