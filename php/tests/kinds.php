<?php
// The scenarios of KindsTest: kinds.php SCENARIO [old]. Each starts with an empty store, and prints its result as JSON.

declare(strict_types=1);

use Ephpm\Kv\Laravel;
use Ephpm\Kv\Pool;
use Ephpm\Kv\SimpleCache;
use Ephpm\Kv\Symfony;
use Illuminate\Cache\RateLimiter;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\RateLimiter\RateLimiterFactory;

if (isset($argv[2])) {
    // The polyfill with the signatures of release 0.2.0. It throws for a kind and has no ephpm_kv_lock(), as that release.
    $functions = file_get_contents(__DIR__ . '/../src/Polyfill/functions.php');
    $functions = str_replace('function ephpm_kv_parallel(', 'function absent_too(', $functions);
    eval(strtr($functions, ['<?php' => '', ', ?string $kind = null' => '', ', $kind)' => ', null)', 'function ephpm_kv_lock(' => 'function absent(']));
}
require __DIR__ . '/autoload.php';

const LIMIT = ['id' => 'api', 'policy' => 'fixed_window', 'limit' => 1, 'interval' => '1 hour'];

function laravel(string $prefix = 'shop:', string $kind = 'cache'): Laravel\Repository
{
    return new Laravel\Repository(new Laravel\Store($prefix, kind: $kind));
}

function wordpress(): void
{
    function is_multisite(): bool
    {
        return false;
    }
    define('DB_NAME', 'site');
    $GLOBALS['table_prefix'] = 'wp_';
    require __DIR__ . '/../wordpress/object-cache.php';
    wp_cache_init();
}

/** @return array<string, int> the kinds that have keys */
function entries(): array
{
    return array_filter(array_map(static fn(array $kind): int => $kind['entries'], ephpm_kv_info()['memory']));
}

/** For each write, the keys that it leaves in an empty store, by kind. A write that returns an array has looked itself. */
function kinds_of(array $writes): array
{
    return array_map(static function (Closure $write): array {
        ephpm_kv_flush_all();
        $result = $write();
        return is_array($result) ? $result : entries();
    }, $writes);
}

/** Writes three times the memory to a cache. */
function flood(): void
{
    $cache = new SimpleCache('pages:');
    foreach (range(1, intdiv(3 * ephpm_kv_info()['memory_total'], 4000)) as $page) {
        $cache->set("page$page", str_repeat('x', 4000)) || throw new RuntimeException("page $page was refused");
    }
    ephpm_kv_info()['memory']['cache']['evictions'] > 0 || throw new RuntimeException('the memory is not full');
}

/** The percentage of the memory that is in use after `$write`, and after `$clear`. */
function use_around(Closure $write, Closure $clear): array
{
    $used = static fn(): float => 100 * ephpm_kv_info()['memory_used'] / ephpm_kv_info()['memory_total'];
    array_map(static fn(int $number) => $write("key$number", str_repeat('x', 4000)), range(1, 500));
    return [$used(), $clear(), $used()];
}

$scenarios = [
    'metrics and readers' => function (): array {
        $metrics = (new Ephpm\Kv\Tests\Metrics('app:'))->update('counter', 1.5, ['url' => str_repeat('x', 2000)])->set(2.5);
        $lock = fn() => (new LockFactory(new Symfony\LockStore()))->createLock('job', 3600, false);
        array_map(fn() => $lock()->acquireRead(), range(1, 30));
        flood();
        return [...array_values($metrics->scrape()), $lock()->acquire()];
    },
    'defaults' => fn() => kinds_of([
        'set' => fn() => ephpm_kv_set('k', 'text', 60),
        'set of an integer' => fn() => ephpm_kv_set('k', '5'),
        'and an increment' => fn() => ephpm_kv_set('k', '5') && ephpm_kv_incr('k', 1, 'cache'),
        'cached and incremented' => fn() => ephpm_kv_set('k', '5', 0, 'cache') && ephpm_kv_incr('k'),
        'incr' => fn() => ephpm_kv_incr('k'),
        'incr of a limit' => fn() => ephpm_kv_incr_ttl('k', 1, 60, 'limit'),
        'setnx' => fn() => ephpm_kv_setnx('k', str_repeat('x', 256), 60),
        'long setnx' => fn() => ephpm_kv_setnx('k', str_repeat('x', 257), 60),
        'setnx of 0' => fn() => ephpm_kv_setnx('k', '0', 60),
        'setnx without a TTL' => fn() => ephpm_kv_setnx('k', 'text'),
        'token' => fn() => ephpm_kv_setnx('k', ephpm_kv_lock_token()),
        'cas and append' => fn() => ephpm_kv_set('k', 'a', 0, 'limit') && ephpm_kv_cas('k', 'a', 'b', 60) && ephpm_kv_append('k', 'c'),
    ]),
    'caches' => fn() => kinds_of([
        'PSR-16' => fn() => (new SimpleCache())->set('k', 5),
        'PSR-6' => fn() => (new Pool())->save((new Pool())->getItem('k')->set(5)),
        'Symfony' => fn() => (new Symfony\CacheAdapter())->get('k', fn() => 5),
        'put' => fn() => laravel()->put('k', 5, 60),
        'forever' => fn() => laravel()->forever('k', 5),
        'increment' => fn() => laravel()->increment('k'),
        'increment of a float' => fn() => laravel()->put('k', 1.5, 60) && laravel()->increment('k'),
        'add of 0' => fn() => laravel()->add('k', 0, 60) && laravel()->increment('k'),
        'putMany' => fn() => laravel()->putMany(['k' => 'text'], 60),
        'add without a TTL' => fn() => laravel()->getStore()->add('k', true, 0),
    ]),
    'locks' => fn() => kinds_of([
        'Laravel' => fn() => laravel()->lock('k', 60)->get(),
        'without an end' => fn() => laravel()->lock('k')->get(),
        'refreshed' => fn() => ($lock = laravel()->lock('k', 60))->get() && $lock->refresh(0),
        'Symfony' => fn() => (new LockFactory(new Symfony\LockStore()))->createLock('k', 60, false)->acquire(),
        'computing' => fn() => (new SimpleCache())->remember('k', 60, entries(...)),
    ]),
    'markers' => fn() => kinds_of([
        'scheduler' => fn() => laravel()->add('k', true, 60),
        'named like a timer' => fn() => laravel()->add('k:timer', time(), 60),
        'in a limited callback' => fn() => (new RateLimiter(laravel()))->attempt('a', 1, fn() => laravel()->add('k', 1, 60) ? entries() : []),
        'long add' => fn() => laravel()->add('k', str_repeat('x', 300), 60),
        'with its result' => fn() => laravel()->add('k', 'pending', 60) && laravel()->put('k', str_repeat('x', 300), 60),
    ]),
    'keep' => fn() => kinds_of([
        'PSR-16' => fn() => (new SimpleCache(kind: 'keep'))->set('k', 5),
        'PSR-6' => fn() => (new Pool(kind: 'keep'))->save((new Pool())->getItem('k')->set(5)),
        'Symfony' => fn() => (new Symfony\CacheAdapter(kind: 'keep'))->get('k', fn() => 5),
        'put' => fn() => laravel(kind: 'keep')->put('k', 'text', 60),
        'putMany' => fn() => laravel(kind: 'keep')->putMany(['k' => 'a', 'l' => 'b'], 60) && laravel()->forget('l'),
        'forever' => fn() => laravel(kind: 'keep')->forever('k', 5),
        'add' => fn() => laravel(kind: 'keep')->add('k', true, 60),
        'increment' => fn() => laravel(kind: 'keep')->increment('k'),
        'increment by a float' => fn() => laravel(kind: 'keep')->increment('k', 1.5),
    ]),
    'limits' => fn() => kinds_of([
        'ours' => fn() => (new Laravel\RateLimiter(laravel()))->hit('k'),
        "Laravel's" => fn() => (new RateLimiter(laravel()))->hit('k'),
        // The second of two simultaneous first hits finds a 0, and puts a 1.
        "Laravel's in a race" => fn() => laravel()->put('k', 0, 60) && (new RateLimiter(laravel()))->hit('k'),
        'Symfony' => fn() => (new RateLimiterFactory(LIMIT, new Symfony\LimiterStorage()))->create()->consume(),
        'reservation' => fn() => ($limiter = (new Symfony\LimiterFactory(LIMIT))->create())->consume() && $limiter->reserve(),
    ]),
    'wordpress' => fn() => wordpress() ?? kinds_of([
        'set' => fn() => wp_cache_set('a', 5, '', 60),
        'add' => fn() => wp_cache_add('b', 5),
        'long add' => fn() => wp_cache_add('c', str_repeat('x', 300), '', 60),
        'count' => fn() => wp_cache_add('d', 0, '', 60) && wp_cache_incr('d'),
        'count without an expiry' => fn() => wp_cache_set('e', 5) && wp_cache_incr('e'),
        'lock' => fn() => wp_cache_add('f', 1, '', 60),
        'cron' => fn() => wp_cache_set('doing_cron', '1.5', 'transient'),
        'attachment' => fn() => wp_cache_set('wp_generating_att_7', 'a.png', 'transient'),
    ]),
    'full' => function (): array {
        $locks = new LockFactory(new Symfony\LockStore());
        $takers = [
            'Laravel' => fn() => laravel()->lock('job')->get(),
            'scheduler' => fn() => laravel()->add('task', true, 3600),
            'Symfony' => fn() => $locks->createLock('job', 3600, false)->acquire(),
            'our limiter' => fn() => (new Laravel\RateLimiter(laravel()))->attempt('a', 1, fn() => true),
            "Laravel's limiter" => fn() => (new RateLimiter(laravel()))->attempt('b', 1, fn() => true),
            "Symfony's limiter" => fn() => (new RateLimiterFactory(LIMIT, new Symfony\LimiterStorage()))->create()->consume()->isAccepted(),
        ];
        $take = static fn(): array => array_keys(array_filter($takers, static fn(Closure $taker): bool => $taker()));
        laravel()->flush();
        flood();
        $first = $take();
        flood();
        return [$first, $take(), ephpm_kv_get('shop:generation')];
    },
    'full wordpress' => function (): array {
        wordpress();
        $before = [wp_cache_add('lock', 1, '', 3600), wp_cache_set('doing_cron', '1.5', 'transient')];
        flood();
        wp_cache_flush_runtime();
        return [...$before, wp_cache_add('lock', 1, '', 3600), wp_cache_get('doing_cron', 'transient')];
    },
    'integers' => function (): array {
        $long = str_repeat('k', 900);
        $sums = array_map(static fn(int $number) => laravel()->increment("$long$number"), range(1, 12_000));
        return [array_unique($sums), ephpm_kv_count_prefix('shop:') < 12_000, ephpm_kv_incr('counter')];
    },
    'clear' => fn() => [
        'PSR-16' => use_around(($cache = new SimpleCache())->set(...), $cache->clear(...)),
        'PSR-6' => use_around(fn($key, $value) => (new Pool())->save((new Pool())->getItem($key)->set($value)), (new Pool())->clear(...)),
        'Laravel' => use_around(laravel()->forever(...), laravel()->flush(...)),
        'a second time' => use_around(laravel()->forever(...), laravel()->flush(...)),
        'beside an inner cache' => [laravel('shop:2:inner:')->forever('k', 1), use_around(laravel()->forever(...), laravel()->flush(...))][1],
        'Symfony' => use_around(fn($key, $value) => (new Symfony\CacheAdapter())->get($key, fn() => $value), (new Symfony\CacheAdapter())->clear(...)),
    ],
    'clear wordpress' => fn() => wordpress() ?? [
        'flush' => use_around(wp_cache_set(...), wp_cache_flush(...)),
        'group' => use_around(wp_cache_set(...), fn() => wp_cache_flush_group('default')),
    ],
];
echo json_encode($scenarios[$argv[1]]());
