<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Task;
use Illuminate\Contracts\Http\Kernel;
use Illuminate\Routing\Middleware\ThrottleRequests;
use Illuminate\Support\ServiceProvider;

/**
 * Adds the cache store and the session driver `ephpm_kv`. Where the limiter's store is ours, it installs {@see RateLimiter} and
 * {@see ExactThrottleRequests}. Under Octane it adds {@see LimitRequests}.
 */
final class Provider extends ServiceProvider
{
    public function register(): void
    {
        $config = $this->app['config'];
        $config->set('cache.stores.ephpm_kv', $config->get('cache.stores.ephpm_kv', ['driver' => 'ephpm_kv']));
        // Laravel binds these closures to its managers, so they must not be static.
        $this->callAfterResolving('cache', fn($cache) => $cache->extend('ephpm_kv', function ($app, array $config) use ($cache) {
            $prefix = $config['prefix'] ?? $app['config']->get('cache.prefix') ?? 'laravel:cache:';
            $options = array_filter(array_intersect_key($config, ['kind' => 0, 'serializer' => 0, 'compression' => 0]));
            $store = new Store($prefix, $app['config']->get('cache.serializable_classes'), ...$options);
            $repository = new Repository($store, array_intersect_key($config, ['store' => 0]));
            $events = $cache->repository($store, $config)->getEventDispatcher();
            $events && $repository->setEventDispatcher($events);
            return $repository;
        }));
        // The auth middleware changes the default guard for its request.
        $guard = $config->get('auth.defaults.guard');
        $ours = fn($app) => new SessionHandler(
            (string)$app['config']->get('session.cookie'),
            60 * (float)$app['config']->get('session.lifetime'),
            static fn(): mixed => $app->resolved('auth') && $app['auth']->guard($guard)->hasUser() ? $app['auth']->guard($guard)->id() : null,
        );
        $this->callAfterResolving('session', function ($sessions) use ($ours): void {
            $sessions->extend('ephpm_kv', $ours);
            $driver = (string)$sessions->getDefaultDriver();
            if (preg_match('/^(?|ephpm_kv\+(.+)|(.+)\+ephpm_kv)$/', $driver, $old)) {
                $sessions->extend($driver, fn($app) => new PairedSessionHandler(
                    $ours($app),
                    $sessions->driver($old[1])->getHandler(),
                    oursIsPrimary: str_starts_with($driver, 'ephpm_kv+'),
                ));
            }
        });
        $this->callAfterResolving(Kernel::class, static function (Kernel $kernel): void {
            if (method_exists($kernel, 'addToMiddlewarePriorityAfter')) {
                $kernel->addToMiddlewarePriorityAfter(ThrottleRequests::class, Throttle::class);
            }
            if (Task::isOctane() && function_exists('ephpm_ratelimit_request') && method_exists($kernel, 'prependMiddleware')) {
                $kernel->prependMiddleware(LimitRequests::class);
            }
        });

        // Laravel's cache provider is deferred, so it would overwrite a binding. Only a bare container needs one.
        $this->app->singletonIf(
            \Illuminate\Cache\RateLimiter::class,
            static fn($app) => new \Illuminate\Cache\RateLimiter($app['cache']->driver($app['config']->get('cache.limiter'))),
        );
        $this->app->extend(\Illuminate\Cache\RateLimiter::class, RateLimiter::inPlaceOf(...));
        // The closure loads the class only when it is needed: an application may lack Laravel's routing.
        $this->app->extend(ThrottleRequests::class, static fn(object $middleware): object => ExactThrottleRequests::inPlaceOf($middleware));
    }
}
