<?php

// The calls of frameworks, each with its most round trips in sequence on three hosts. Other hosts own all single keys.
// tests/cluster/round_trips.rs delays each answer, so the time of a call bounds its round trips.

declare(strict_types=1);

use Ephpm\Kv\Laravel;
use Ephpm\Kv\Pool;
use Ephpm\Kv\SimpleCache;
use Ephpm\Kv\Symfony as Ours;
use Psr\Cache\CacheItemPoolInterface;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Semaphore\SemaphoreFactory;

const DB_NAME = 'site';
$GLOBALS['table_prefix'] = 'wp_';
require __DIR__ . '/../../php/tests/ours.php';
require __DIR__ . '/../../php/wordpress/object-cache.php';
foreach (['Illuminate', 'Symfony/Component/Cache', 'Symfony/Component/Lock', 'Symfony/Component/Semaphore'] as $name) {
    require_once "$name/autoload.php";
}

function is_multisite(): bool
{
    return false;
}

function laravel(string $prefix): Laravel\Repository
{
    static $caches = [];
    return $caches[$prefix] ??= new Laravel\Repository(new Laravel\Store($prefix));
}

/** A new text that gives each of these formats another owner than this host. */
function remote(string ...$formats): string
{
    $self = ephpm_kv_info()['node_id'];
    do {
        $text = 'k' . bin2hex(random_bytes(6)) . 'k';
    } while (array_filter($formats, fn(string $format) => ephpm_kv_owner(sprintf($format, $text)) === $self));
    return $text;
}

/** @return list<string> */
function twenty(string $key): array
{
    return array_map(fn(int $number) => "$key$number", range(1, 20));
}

/** @return array<string, int|string> one integer and 19 texts */
function values(string $key): array
{
    return array_combine(twenty($key), [5, ...array_fill(0, 19, str_repeat('x', 1000))]);
}

// A row has the round trips, the call, and perhaps what comes before and after it. Each gets a new key, and must give
// a true value.

function laravel_rows(Illuminate\Cache\Repository $cache): array
{
    $put = fn($k) => $cache->put($k, 'text', 60);
    $putMany = fn($k) => $cache->putMany(values($k), 60);
    $remember = fn($k) => $cache->remember($k, 60, fn() => 'text');
    $lock = fn($k) => $cache->lock($k, 60, 'anne')->get();
    $release = fn($k) => $cache->lock($k, 60, 'anne')->release();
    $locked = [fn($k) => $put($k) && $lock($k), $release];
    return [
        'get' => [0, $cache->get(...), $put],
        'many' => [0, fn($k) => $cache->many(twenty($k)), $putMany],
        'put' => [1, $put],
        'forever' => [1, fn($k) => $cache->forever($k, 5)],
        'putMany' => [1, $putMany],
        'add' => [1, fn($k) => $cache->add($k, 'text', 60)],
        'add, taken' => [1, fn($k) => !$cache->add($k, 'text', 60), $put],
        'add, 1 KB' => [2, fn($k) => $cache->add($k, str_repeat('x', 1000), 60)],
        'increment' => [1, $cache->increment(...)],
        'increment of a string' => [4, $cache->increment(...), fn($k) => $cache->put($k, '5', 60)],
        'touch' => [1, fn($k) => $cache->getStore()->touch($k, 60), $put],
        'forget' => [1, $cache->forget(...), $put],
        'pull' => [2, $cache->pull(...), $put],
        'remember, hit' => [0, $remember, $put],
        'remember, miss' => [3, $remember],
        'tagged put' => [1, $tagged = fn($k) => $cache->tags('tag')->put($k, 'text', 60), $tagged],
        'tagged get' => [0, fn($k) => $cache->tags('tag')->get($k), $tagged],
        'tagged flush' => [1, fn() => $cache->tags('tag')->flush(), $tagged],
        'lock' => [1, $lock, null, $release],
        'lock, taken' => [1, fn($k) => !$lock($k), $lock, $release],
        'lock with a callback' => [2, fn($k) => $cache->lock($k, 60)->block(5, fn() => true)],
        'refresh' => [1, fn($k) => $cache->lock($k, 60, 'anne')->refresh(), $lock, $release],
        'release' => [1, $release, $lock],
        'release, not held' => [2, fn($k) => !$release($k)],
        'get under a lock' => [1, $cache->get(...), ...$locked],
        'many under a lock' => [1, fn($k) => $cache->many(twenty($k)), ...$locked],
        'remember under a lock' => [1, $remember, ...$locked],
        'put under a lock' => [1, $put, ...$locked],
        'put under a lock, after a release in vain' => [1, $put, fn($k) => $lock($k) && !$release("$k-"), $release],
        'get under a lock, after a release in vain' => [
            1, $cache->get(...), fn($k) => $put($k) && $lock($k) && !$release("$k-"), $release,
        ],
        'increment under a lock' => [2, $cache->increment(...), $lock, $release],
        'flush' => [3, fn() => $cache->flush()],
    ];
}

function pool_rows(CacheItemPoolInterface $pool): array
{
    $save = fn($k) => $pool->save($pool->getItem($k)->set('text'));
    $defer = fn($k) => array_map(
        fn($item) => $pool->saveDeferred($item->set(5)->expiresAfter(60)),
        [...$pool->getItems(twenty($k))],
    );
    return [
        'getItem' => [0, fn($k) => $pool->getItem($k)->isHit(), $save],
        'hasItem' => [0, $pool->hasItem(...), $save],
        'getItems' => [0, fn($k) => [...$pool->getItems(twenty($k))]],
        'getItem and save' => [1, $save],
        'commit' => [1, fn() => $pool->commit(), $defer],
        'deleteItem' => [1, $pool->deleteItem(...), $save],
        'deleteItems' => [1, fn($k) => $pool->deleteItems(twenty($k))],
        ...$pool instanceof Pool ? [] : ['get, miss' => [3, fn($k) => $pool->get($k, fn() => 'text')]],
        'clear' => [$pool instanceof Pool ? 3 : 2, fn() => $pool->clear()],
    ];
}

function simple_rows(Psr\SimpleCache\CacheInterface $cache): array
{
    return [
        'set' => [1, $set = fn($k) => $cache->set($k, 'text')],
        'get' => [0, $cache->get(...), $set],
        'has' => [0, $cache->has(...), $set],
        'delete' => [1, $cache->delete(...), $set],
        'setMultiple' => [1, $setAll = fn($k) => $cache->setMultiple(values($k), 60)],
        'getMultiple' => [0, fn($k) => $cache->getMultiple(twenty($k)), $setAll],
        'deleteMultiple' => [1, fn($k) => $cache->deleteMultiple(twenty($k)), $setAll],
        'remember, miss' => [3, fn($k) => $cache->remember($k, 60, fn() => 'text')],
    ];
}

function lock_rows(LockFactory $locks, SemaphoreFactory $semaphores): array
{
    $all = new ArrayObject();
    $lock = fn($k, $ttl = 300) => $all[$k] ??= $locks->createLock($k, $ttl, false);
    $other = fn($k) => $all["other $k"] ??= $locks->createLock($k, 300, false);
    $semaphore = fn($k, $weight = 1) => $all[$k] ??= $semaphores->createSemaphore($k, 5, $weight, 300, false);
    $write = fn($k) => $lock($k)->acquire();
    $read = fn($k) => $lock($k)->acquireRead();
    $refresh = fn($k) => [$all[$k]->refresh()];
    $release = fn($k) => [$all[$k]->release()];
    return [
        'acquire' => [1, $write, null, $release],
        'acquire, another TTL' => [2, fn($k) => $lock($k, 30)->acquire(), null, $release],
        'acquire, taken' => [1, fn($k) => !$other($k)->acquire(), $write, $release],
        'refresh' => [1, $refresh, $write, $release],
        'release' => [2, $release, $write],
        'acquireRead' => [2, $read, null, $release],
        'acquireRead, second' => [
            2, $read, fn($k) => $other($k)->acquireRead(), fn($k) => [$other($k)->release(), $release($k)],
        ],
        'acquireRead, another TTL' => [4, fn($k) => $lock($k, 30)->acquireRead(), null, $release],
        'acquireRead, taken' => [1, fn($k) => !$other($k)->acquireRead(), $write, $release],
        'isAcquired of a reader' => [1, fn($k) => $lock($k)->isAcquired(), $read, $release],
        'refresh of a reader' => [2, $refresh, $read, $release],
        'release of a reader' => [2, $release, $read],
        'promotion' => [2, $write, $read, $release],
        'semaphore' => [1, $place = fn($k) => $semaphore($k)->acquire(), null, $release],
        'semaphore, release' => [1, $release, $place],
        'semaphore, weight 2' => [3, fn($k) => $semaphore($k, 2)->acquire(), null, $release],
    ];
}

function wordpress_rows(): array
{
    wp_cache_init();
    $set = fn($k) => wp_cache_set($k, 5) && wp_cache_flush_runtime();
    $setAll = fn($k) => min(wp_cache_set_multiple(values($k))) && wp_cache_flush_runtime();
    $setOption = fn($k) => wp_cache_set($k, str_repeat('x', 2000), 'options') && wp_cache_flush_runtime();
    $getOption = fn($k) => wp_cache_get($k, 'options');
    $getOptions = fn($k) => wp_cache_get_multiple(twenty($k), 'options');
    $setOptions = fn($k) => min(wp_cache_set_multiple(values($k), 'options')) && wp_cache_flush_runtime();
    return [
        'get' => [0, wp_cache_get(...), $set],
        'get_multiple' => [0, fn($k) => min(wp_cache_get_multiple(twenty($k))), $setAll],
        'get_multiple, forced' => [1, fn($k) => min(wp_cache_get_multiple(twenty($k), '', true)), $setAll],
        'set' => [1, $set],
        'set_multiple' => [1, $setAll],
        'add of a lock' => [1, fn($k) => wp_cache_add($k, 1, '', 60)],
        'add of a post' => [1, fn($k) => wp_cache_add($k, [str_repeat('x', 20000)])],
        'add_multiple' => [1, fn($k) => min(wp_cache_add_multiple(values($k)))],
        'add_multiple with an expiry' => [2, fn($k) => min(wp_cache_add_multiple(values($k), '', 60))],
        'replace' => [2, fn($k) => wp_cache_replace($k, 6), $set],
        'incr, first' => [2, wp_cache_incr(...), $set],
        'incr' => [2, wp_cache_incr(...), fn($k) => $set($k) && wp_cache_incr($k)],
        'delete' => [1, wp_cache_delete(...), $set],
        'delete_multiple' => [1, fn($k) => min(wp_cache_delete_multiple(twenty($k))), $setAll],
        'option, hit' => [1, $getOption, $setOption],
        'option, miss' => [2, fn($k) => !$getOption($k)],
        'option, set of 2 KB' => [2, $setOption, fn($k) => !$getOption($k)],
        'option, delete' => [2, fn($k) => wp_cache_delete($k, 'options'), $setOption],
        'options, hits' => [1, $getOptions, $setOptions],
        'options, misses' => [2, $getOptions],
        'options, 100 misses' => [2, fn($k) => wp_cache_get_multiple(preg_filter('/^/', $k, range(1, 100)), 'options')],
        'options, hits and misses' => [
            2, fn($k) => wp_cache_get_multiple([$k, ...twenty($k)], 'options')[$k], $setOption,
        ],
        'options, set' => [2, $setOptions, $getOptions],
        'flush' => [2, fn() => wp_cache_flush()],
    ];
}

/** @return list<array{string, list<string>, array}> each row with its name, and the formats of its keys */
function rows(): array
{
    static $rows = [];
    if ($rows !== []) {
        return $rows;
    }
    [$laravel, $pool, $simple] = array_map(remote(...), array_fill(0, 3, '%sgeneration'));
    $cached = fn(string $prefix) => ["$prefix%s", "computing:$prefix%s"];
    $site = 'wp:' . hash('xxh3', serialize([DB_NAME, 'wp_', '']));
    $locks = lock_rows(new LockFactory(new Ours\LockStore('')), new SemaphoreFactory(new Ours\SemaphoreStore('')));
    $groups = [
        'Laravel' => [laravel_rows(laravel($laravel)), [...$cached("{$laravel}0:"), "{$laravel}lock:%s"]],
        'Symfony' => [pool_rows(new Ours\CacheAdapter()), $cached('symfony:cache:')],
        'Symfony lock' => [$locks, ['%s']],
        'PSR-6' => [pool_rows(new Pool($pool)), $cached("{$pool}0:")],
        'PSR-16' => [simple_rows(new SimpleCache($simple)), $cached("{$simple}0:")],
        'WordPress' => [wordpress_rows(), ["$site:default:1:%s", "$site:options:1:%s"]],
    ];
    foreach ($groups as $group => [$calls, $formats]) {
        foreach ($calls as $name => $row) {
            $rows[] = ["$group: $name", $formats, $row];
        }
    }
    // This opens the direct connections.
    ephpm_kv_mset(array_fill(0, 100, 'x'));
    return $rows;
}

/** @return list<string> what changes when a machine is so busy that the cluster fails */
function faults(): array
{
    $lines = preg_grep('/^ephpm_kv_degraded_reasons_total/', explode("\n", ephpm_kv_metrics()));
    return [(string) ephpm_kv_info()['epoch'], ...$lines];
}

/** Prints a row with its round trips. After "again:", a longer delay or a calmer machine may do. */
function check(int $number, int $delayMs): void
{
    [$name, $formats, $row] = rows()[$number];
    [$most, $call, $before, $after] = $row + [2 => null, 3 => null];
    $faults = faults();
    $key = remote(...$formats);
    // As frameworks do.
    set_error_handler(fn(int $level, string $text) => !(error_reporting() & $level) || throw new Exception($text));
    try {
        $isPrepared = $before === null || $before($key);
        $begun = hrtime(true);
        $hasWorked = $call($key);
        $trips = intdiv(hrtime(true) - $begun, $delayMs * 1_000_000);
        $isRight = ($after === null || $after($key)) && $isPrepared && $hasWorked;
        $verdict = $isRight ? ($trips <= $most ? 'ok' : 'again:') . " $trips" : 'wrong result of';
    } catch (Exception $exception) {
        $verdict = $exception::class . ": {$exception->getMessage()}";
    }
    restore_error_handler();
    echo faults() === $faults ? $verdict : 'again: degraded', " $name\n";
}
