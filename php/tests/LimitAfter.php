<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Illuminate\Cache\RateLimiter;
use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Foundation\Application;
use Illuminate\Http\Exceptions\ThrottleRequestsException;
use Illuminate\Http\Request;
use Illuminate\Routing\Middleware\ThrottleRequests;

/** A double of the limit that Laravel has since version 12. */
final class LimitAfter extends Limit
{
    public $afterCallback;

    public function after($callback): static
    {
        $this->afterCallback = $callback;
        return $this;
    }

    /**
     * Sends a request through a middleware, and returns its status. An older `throttle` drops the callback of a named limit, so this
     * passes the limits on as Laravel 12 does.
     *
     * @param array{0: class-string, 1?: int, 2?: string} $middleware its class, and its arguments after the name
     * @param list<Limit> $limits
     */
    public static function send(Application $app, array $middleware, string $name, array $limits, \Closure $controller): int
    {
        $app[RateLimiter::class]->for($name, static fn(): array => $limits);
        [$handler, $request] = [$app->make(array_shift($middleware)), Request::create('/')];
        $named = array_map(static fn(Limit $limit): object => (object)(['key' => $name . $limit->key] + (array)$limit), $limits);
        try {
            return $handler instanceof ThrottleRequests
                ? (fn() => $this->handleRequest($request, $controller, $named))->call($handler)->status()
                : $handler->handle($request, $controller, $name, ...$middleware)->status();
        } catch (ThrottleRequestsException) {
            return 429;
        }
    }
}
