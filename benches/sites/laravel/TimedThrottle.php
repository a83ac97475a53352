<?php

declare(strict_types=1);

namespace Bench\Sites;

use Closure;
use Illuminate\Http\Request;
use Illuminate\Routing\Middleware\ThrottleRequests;

/** Times the `throttle` middleware, with a limit that no run reaches. */
final class TimedThrottle
{
    public function handle(Request $request, Closure $next): mixed
    {
        return Meter::inStore(static function () use ($request, $next): mixed {
            /** @var ThrottleRequests $throttle */
            $throttle = app((string) config('timed.throttle'));
            return $throttle->handle($request, Meter::excluded($next), 100_000, 60);
        });
    }
}
