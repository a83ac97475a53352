<?php
// One host of RacesTest: races.php NUMBER HOSTS. All hosts play each race at the same time, and print their results as JSON.

declare(strict_types=1);

use Ephpm\Kv\Extension;
use Ephpm\Kv\Laravel\Provider;
use Ephpm\Kv\Laravel\Throttle;
use Ephpm\Kv\Symfony\Limiter;
use Ephpm\Kv\Symfony\LockStore;
use Ephpm\Kv\Symfony\SemaphoreStore;
use Ephpm\Kv\Tests\LimitAfter;
use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Cache\RateLimiter;
use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Http\Response;
use Illuminate\Routing\Middleware\ThrottleRequests;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Semaphore\SemaphoreFactory;

require __DIR__ . '/autoload.php';

define('HOST', (int)$argv[1]);
define('HOSTS', (int)$argv[2]);
define('ROUNDS', getenv('EPHPM_KV_TEST_FULL') ? 20 : HOSTS);

function await(string $what, Closure $condition): void
{
    for ($until = hrtime(true) + 60e9; !$condition(); usleep(200)) {
        hrtime(true) < $until || throw new RuntimeException("waited in vain for $what: " . ephpm_kv_info()['reason']);
    }
}

/** Returns when all hosts have called it as often as this one. */
function meet(): void
{
    static $meetings = 0;
    ephpm_kv_incr($key = 'meeting:' . ++$meetings);
    await($key, static fn(): bool => (int)Extension::fresh($key) === HOSTS);
}

/** Plays a race with a new key in each round. Before it, all hosts call `$first`, and then one in turn calls `$prepare`. */
function rounds(Closure $race, ?Closure $prepare = null, ?Closure $first = null): array
{
    static $keys = 0;
    return array_map(static function (int $round) use ($race, $prepare, $first, &$keys): mixed {
        $key = 'key' . ++$keys;
        $first && [$first($key), meet()];
        $prepare && $round % HOSTS === HOST && $prepare($key);
        meet();
        return $race($key);
    }, range(1, ROUNDS));
}

$app = new Application();
$app->instance('config', new Repository(['cache' => ['default' => 'ephpm_kv']]));
array_map($app->register(...), [CacheServiceProvider::class, Provider::class]);
[$cache, $limiter] = [$app['cache']->store(), $app[RateLimiter::class]];

// An allowed request ends only after all hosts have their answer.
$request = static fn(string $middleware, string $name, Limit ...$limits): bool
    => LimitAfter::send($app, [$middleware], $name, $limits, static fn(): Response => meet() ?? new Response()) === 200 || meet();
$after = static fn(): Limit => (new LimitAfter('', 2))->after(static fn(): bool => true);

$races = [
    'attempt' => fn() => rounds(fn(string $key) => $limiter->attempt($key, 2, meet(...)) || meet()),
    'attempts counted' => fn() => rounds(fn(string $key) => [$limiter->attempt($key, 2, meet(...)) || meet(), meet(), $limiter->attempts($key)][2]),
    'Throttle after' => fn() => rounds(fn(string $key) => $request(Throttle::class, $key, $after())),
    'throttle after' => fn() => rounds(fn(string $key) => $request(ThrottleRequests::class, $key, $after())),
    'throttle' => fn() => rounds(fn(string $key) => $request(ThrottleRequests::class, $key, Limit::perHour(9)->by('a'), Limit::perHour(2)->by('b'))),
    'Symfony' => fn() => rounds(fn(string $key) => (new Limiter($key, 2, 3600))->consume()->isAccepted()),
    'weights' => fn() => rounds(fn(string $key) => (new SemaphoreFactory(new SemaphoreStore()))->createSemaphore($key, 5, 2, 300, false)->acquire()),
    'readers' => fn() => rounds(function (string $key): bool {
        $lock = (new LockFactory(new LockStore()))->createLock($key, 300, false);
        return HOST === 0 ? $lock->acquire() : $lock->acquireRead();
    }),
    'decrement' => fn() => rounds(
        fn(string $key) => [$limiter->decrement($key) >= 0, meet(), $limiter->attempts($key)],
        fn(string $key) => $limiter->increment($key, 600, 2),
    ),
    'increment' => fn() => rounds(
        fn(string $key) => [
            $cache->increment($key, HOST % 2 ? 1 : 0.25), meet(), Extension::fresh($cache->name($key)), ephpm_kv_ttl($cache->name($key)),
        ],
        fn(string $key) => $cache->put($key, '10.5', 600),
        // Each host has an older copy, without an expiry.
        fn(string $key) => $cache->forever($key, 0.5),
    ),
    'tagged increment' => fn() => rounds(fn(string $key) => $cache->tags($key)->increment('n', 0.5)),
    'pull' => fn() => rounds(fn(string $key) => $cache->pull($key) === $key, fn(string $key) => $cache->put($key, $key, 600)),
    'tagged pull' => fn() => rounds(
        fn(string $key) => $cache->tags($key)->pull($key) === str_repeat($key, 1000),
        fn(string $key) => $cache->tags($key)->put($key, str_repeat($key, 1000), 600),
    ),
];

await('the cluster', static function (): bool {
    $info = ephpm_kv_info();
    return $info['reason'] === '' && count(array_filter(array_column($info['members'], 'owner_slots'))) === HOSTS;
});
echo json_encode(array_map(static fn(Closure $race): array => $race(), $races)), "\n";
// The other hosts still need this one. The test closes the input.
fgets(STDIN);
