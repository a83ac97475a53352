<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Closure;
use Ephpm\Kv\Extension;
use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Http\Exceptions\ThrottleRequestsException;
use Illuminate\Routing\Exceptions\MissingRateLimiterException;
use Illuminate\Support\Carbon;
use Symfony\Component\HttpFoundation\Response;

/**
 * A throttle middleware that decides in one call, whatever number of limits there is: a request that is refused is counted by none
 * of them. A limit with `after()` counts later, and a request has a {@see Place} in it meanwhile.
 *
 * `Throttle::class . ':100,1'` allows 100 requests a minute, `Throttle::class . ':api'` what `RateLimiter::for('api', ...)` says,
 * with its keys and responses. A third argument is the policy: fixed, sliding, gcra or allowance.
 * Any other word is a prefix, as in Laravel.
 */
final class Throttle
{
    public function __construct(private readonly \Illuminate\Cache\RateLimiter $limiter)
    {
    }

    /** @throws ThrottleRequestsException (status 429) over the limit, unless the limit has a response of its own */
    public function handle($request, Closure $next, $limit = 60, $minutes = 1, string $policy = 'fixed')
    {
        $named = is_numeric($limit) ? null : $this->limiter->limiter($limit);
        $limits = $named === null ? self::plainLimit($request, (string)$limit) : $named($request);
        if ($limits instanceof Response) {
            return $limits;
        }
        $limits = array_filter(is_iterable($limits) ? [...$limits] : [$limits], static fn($it) => $it && $it->maxAttempts < PHP_INT_MAX);
        if ($limits === []) {
            return $next($request);
        }
        [$policy, $name] = in_array($policy, ['fixed', 'sliding', 'gcra', 'allowance'], true) ? [$policy, $limit] : ['fixed', "$limit $policy"];
        // Two windows must not share a key.
        $name .= $named === null && (float)$minutes !== 1.0 ? "/$minutes" : '';
        [$rules, $afterwards, $places, $repeats] = [[], [], [], []];
        foreach ($limits as $index => $one) {
            // Laravel 11 counts in seconds.
            $seconds = $named === null ? 60 * (float)$minutes : ($one->decaySeconds ?? 60 * $one->decayMinutes);
            $repeat = $repeats["$one->key"] = ($repeats["$one->key"] ?? -1) + 1;
            $key = Extension::key(RateLimiter::prefixOf($this->limiter) . "laravel:throttle:$name:$repeat:$one->key");
            // With a limit of 0, Laravel lets the first request of a window pass.
            $most = max(1, min(Extension::LIMIT_MAX, (int)$one->maxAttempts));
            // A place needs an exact `remaining`, and that of "allowance" can lag.
            $ownPolicy = $policy === 'allowance' && isset($one->afterCallback) ? 'fixed' : $policy;
            $rules[$index] = [$key, $most, Extension::ttl(max(0.001, $seconds)), 1, $ownPolicy];
            if (isset($one->afterCallback)) {
                $place = $places[] = new Place($key, $most, $rules[$index][2]);
                $peeked = @ephpm_ratelimit_peek($key, $most, $rules[$index][2], $ownPolicy);
                $afterwards[$index] = ['allowed' => $place->fitsInto($peeked['remaining'])] + $peeked;
            }
        }
        $isRefused = static fn(array $decision): bool => !$decision['allowed'];
        $now = array_filter($afterwards, $isRefused) ? [] : array_diff_key($rules, $afterwards);
        $decisions = $afterwards + ($now ? array_combine(array_keys($now), @ephpm_ratelimit_multi(array_values($now))['rules']) : []);
        if ($refused = array_filter($decisions, $isRefused)) {
            return self::refuse($request, array_intersect_key($limits, $refused), max(array_column($refused, 'retry_after')));
        }
        $response = $next($request);
        foreach ($limits as $index => $one) {
            $counts = isset($one->afterCallback) && ($one->afterCallback)($response);
            ['remaining' => $remaining] = $counts ? @ephpm_ratelimit(...$rules[$index]) : $decisions[$index];
            if ($remaining < ($response->headers->get('X-RateLimit-Remaining') ?? PHP_INT_MAX)) {
                $response->headers->add(['X-RateLimit-Limit' => $one->maxAttempts, 'X-RateLimit-Remaining' => $remaining]);
            }
        }
        return $response;
    }

    /** `$text` is a number or an attribute of the user; `10|60` has one for guests and one for users. */
    private static function plainLimit(object $request, string $text): Limit
    {
        [$user, $parts] = [$request->user(), explode('|', $text, 2)];
        $most = $user ? end($parts) : $parts[0];
        $most = is_numeric($most) ? $most : $user->$most ?? null;
        if (!is_numeric($most)) {
            throw match (true) {
                // Laravel has this class since version 11.3.
                !class_exists(MissingRateLimiterException::class)
                    => new \InvalidArgumentException("There is no rate limiter \"$text\": RateLimiter::for() defines one."),
                $user === null => MissingRateLimiterException::forLimiter($text),
                default => MissingRateLimiterException::forLimiterAndUser($text, $user::class),
            };
        }
        return new Limit($user ? 'user:' . $user->getAuthIdentifier() : 'ip:' . $request->ip(), (int)$most);
    }

    /** @param non-empty-array<Limit> $limits those that have refused the request */
    private static function refuse(object $request, array $limits, float $seconds): mixed
    {
        $after = max(1, (int)ceil($seconds));
        $headers = ['X-RateLimit-Limit' => reset($limits)->maxAttempts, 'X-RateLimit-Remaining' => 0];
        $headers += ['Retry-After' => $after, 'X-RateLimit-Reset' => Carbon::now()->getTimestamp() + $after];
        foreach (array_filter(array_column($limits, 'responseCallback')) as $respond) {
            return $respond($request, $headers);
        }
        throw new ThrottleRequestsException('Too Many Attempts.', null, $headers);
    }
}
