<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Closure;
use Illuminate\Routing\Middleware\ThrottleRequests;

/**
 * Laravel's `throttle` middleware, with the same keys and answers. Laravel's own asks and counts in separate steps, so simultaneous
 * requests exceed a limit.
 *
 * @internal
 * @property RateLimiter $limiter
 */
final class ExactThrottleRequests extends ThrottleRequests
{
    /** Replaces Laravel's own middleware if its limiter is ours. */
    public static function inPlaceOf(object $middleware): object
    {
        return $middleware::class === parent::class && $middleware->limiter::class === RateLimiter::class
            ? new self($middleware->limiter)
            : $middleware;
    }

    protected function handleRequest($request, Closure $next, array $limits)
    {
        foreach ($limits as $limit) {
            if ($this->limiter->tooManyAttempts($limit->key, $limit->maxAttempts)) {
                throw $this->refusal($request, $limit);
            }
        }
        [$places, $refunds, $own] = [[], [], []];
        foreach ($limits as $limit) {
            // Before Laravel 11, limits can share a key. The request's own hits do not count against it.
            $most = $limit->maxAttempts + ($own[$limit->key] = ($own[$limit->key] ?? -1) + 1);
            $taken = isset($limit->afterCallback)
                ? $places[] = $this->limiter->place($limit->key, $most, self::seconds($limit))
                : $refunds[] = $this->limiter->take($limit->key, $most, self::seconds($limit));
            if ($taken === null) {
                array_map(static fn(Closure $refund) => $refund(), array_filter($refunds));
                throw $this->refusal($request, $limit);
            }
        }
        $response = $next($request);
        foreach ($limits as $limit) {
            if (isset($limit->afterCallback) && ($limit->afterCallback)($response)) {
                $this->limiter->hit($limit->key, self::seconds($limit));
            }
            $response = $this->addHeaders($response, $limit->maxAttempts, $this->calculateRemainingAttempts($limit->key, $limit->maxAttempts));
        }
        return $response;
    }

    private function refusal(object $request, object $limit): \Throwable
    {
        return $this->buildException($request, $limit->key, $limit->maxAttempts, $limit->responseCallback);
    }

    /** Laravel 11 counts in seconds. */
    private static function seconds(object $limit): int|float
    {
        return +($limit->decaySeconds ?? 60 * $limit->decayMinutes);
    }
}
