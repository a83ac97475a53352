<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Closure;
use Ephpm\Kv\RequestLimit;
use Illuminate\Http\Request;
use Illuminate\Http\Response;

/** A global middleware that applies the `ephpm_ratelimit.` settings. The {@see Provider} adds it under Octane. Under php-fpm it does nothing. */
final class LimitRequests
{
    public function handle(Request $request, Closure $next): mixed
    {
        $answer = RequestLimit::apply($request->server->all(), $request->headers->all());
        if ($answer['status'] !== null) {
            return new Response($answer['body'], $answer['status'], $answer['headers']);
        }
        $response = null;
        try {
            $response = $next($request);
        } finally {
            $challenge = implode(', ', $response?->headers->all('WWW-Authenticate') ?? []);
            RequestLimit::finish($answer, $response?->getStatusCode(), $challenge);
        }
        foreach ($answer['headers'] as $name => $value) {
            $response->headers->has($name) || $response->headers->set($name, $value);
        }
        return $response;
    }
}
