<?php
// The scenarios of RefusalsTest: refusals.php SCENARIO. It prints the library's log, and then its result as JSON.

declare(strict_types=1);

namespace Ephpm\Kv {
    /** Whether this call fails, as it does while the store is busy. */
    function refuses(string $function, string $key): bool
    {
        return fnmatch($GLOBALS['refused'] ?? '', "$function $key") && trigger_error("$function(): the store is busy", E_USER_WARNING);
    }

    function ephpm_kv_del(string $key): int
    {
        return refuses('del', $key) ? 0 : \ephpm_kv_del($key);
    }

    function ephpm_kv_set(string $key, mixed ...$arguments): bool
    {
        return !refuses('set', $key) && \ephpm_kv_set($key, ...$arguments);
    }

    function ephpm_kv_cas(string $key, mixed ...$arguments): bool
    {
        return !ephpm_kv_degraded() && !refuses('cas', $key) && \ephpm_kv_cas($key, ...$arguments);
    }

    function ephpm_kv_degraded(): bool
    {
        return $GLOBALS['degraded'] ?? false;
    }

    function ephpm_kv_pttl(string $key): int
    {
        isset($GLOBALS['expires']) && \ephpm_kv_del($key);
        return \ephpm_kv_pttl($key);
    }
}

namespace Ephpm\Kv\Symfony {
    /** Another process reserves a token first. */
    function ephpm_kv_cas(string $key, ?string $expected, mixed ...$arguments): bool
    {
        if (($GLOBALS['rivals'] ?? 0) > 0) {
            $GLOBALS['rivals']--;
            [$start, $taken] = json_decode($expected);
            \ephpm_kv_set($key, json_encode([$start, $taken + 1]), 60);
        }
        return \ephpm_kv_cas($key, $expected, ...$arguments);
    }
}

namespace Ephpm\Kv {
    use Symfony\Component\RateLimiter\RateLimiterFactory;

    require __DIR__ . '/autoload.php';

    function thrown(\Closure $call): mixed
    {
        try {
            return $call();
        } catch (\RuntimeException) {
            return 'thrown';
        }
    }

    /** For each cache: the result of a write over an older value, and whether the key is there afterwards. */
    function overwrite(mixed $value, string $refused = '', bool $withLaravel = true): array
    {
        [$simple, $laravel] = [new SimpleCache(), new Laravel\Repository(new Laravel\Store())];
        $caches = ['PSR-16' => [fn($value) => $simple->set('k', $value), fn() => $simple->has('k')]];
        foreach (['PSR-6' => new Pool(), 'Symfony' => new Symfony\CacheAdapter()] as $name => $pool) {
            $has = fn() => $pool->hasItem('k');
            $caches[$name] = [fn($value) => $pool->save($pool->getItem('k')->set($value)), $has];
            $caches["$name, deferred"] = [fn($value) => $pool->saveDeferred($pool->getItem('k')->set($value)) && $pool->commit(), $has];
        }
        foreach ($withLaravel ? ['Laravel' => $laravel, 'tagged' => $laravel->tags('a')] : [] as $name => $cache) {
            $caches[$name] = [fn($value) => $cache->put('k', $value, 60), fn() => $cache->has('k')];
            $caches["$name, forever"] = [fn($value) => $cache->forever('k', $value), fn() => $cache->has('k')];
        }
        return array_map(static function (array $cache) use ($value, $refused): array {
            [[$write, $has], $GLOBALS['refused']] = [$cache, ''];
            $write('older') && $has() || throw new \LogicException('the older value is missing');
            $GLOBALS['refused'] = $refused;
            return [$write($value), $has()];
        }, $caches);
    }

    $laravel = new Laravel\Repository(new Laravel\Store());
    $sessions = new Laravel\SessionHandler('shop', 60, static fn(): int => 42);
    // Frameworks turn each warning into an exception.
    set_error_handler(static fn(int $level, string $message) => error_reporting() & $level && throw new \ErrorException($message));
    $scenarios = [
        'too long' => fn() => overwrite(str_repeat('x', 2 << 20)),
        'refused' => fn() => overwrite('newer', 'set *'),
        'closure' => fn() => overwrite(fn() => 1, withLaravel: false),
        'delete' => function () use ($sessions): array {
            $GLOBALS['refused'] = 'del *';
            [$simple, $pool] = [new SimpleCache(), new Pool()];
            return [
                $simple->delete('k'), $simple->deleteMultiple(['k']), $simple->set('k', 1, 0), $pool->deleteItem('k'), $pool->deleteItems(['k']),
                $pool->save($pool->getItem('k')->expiresAfter(0)), (new Symfony\CacheAdapter())->deleteItem('k'),
                thrown(fn() => $sessions->destroy('id')),
            ];
        },
        'user' => function () use ($sessions): mixed {
            $GLOBALS['refused'] = 'set *:user';
            return thrown(fn() => $sessions->write('id', 'in'));
        },
        'limiter' => function (): array {
            $config = ['id' => 'api', 'policy' => 'fixed_window', 'limit' => 3, 'interval' => '1 hour'];
            $limiter = (new RateLimiterFactory($config, new Symfony\LimiterStorage()))->create();
            $limiter->consume();
            $GLOBALS['refused'] = 'set *';
            return [$limiter->consume()->getRemainingTokens(), $limiter->consume()->getRemainingTokens()];
        },
        'change' => function () use ($laravel): array {
            $laravel->put('n', 1.5, 60);
            $GLOBALS['refused'] = 'cas *';
            return [$laravel->increment('n'), $laravel->pull('n'), $laravel->get('n')];
        },
        'no owner' => function () use ($laravel): array {
            $laravel->put('n', 1.5, 60);
            $GLOBALS['degraded'] = true;
            $tagged = $laravel->tags('new');
            return [$laravel->increment('n'), $laravel->pull('n'), $laravel->get('n'), $tagged->put('k', 1), $tagged->get('k')];
        },
        'expired' => function () use ($laravel): array {
            $limiter = new Laravel\RateLimiter($laravel);
            $limiter->increment('k', 60, 3);
            $GLOBALS['expires'] = true;
            return [$limiter->decrement('k'), ephpm_kv_exists($laravel->name('k'))];
        },
        'rivals' => function (): float {
            $limiter = new Symfony\Limiter('k', 5, 60);
            [$limiter->consume(3), $limiter->reserve(5), $GLOBALS['rivals'] = 150];
            return round($limiter->reserve()->getWaitDuration() / 60);
        },
    ];
    echo json_encode($scenarios[$argv[1]]());
}
