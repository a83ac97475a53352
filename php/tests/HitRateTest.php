<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\Repository;
use Ephpm\Kv\Laravel\Store;
use Ephpm\Kv\Pool;
use Ephpm\Kv\SimpleCache;
use Ephpm\Kv\Symfony\CacheAdapter;
use Ephpm\Kv\Tools\HitRate;
use PHPUnit\Framework\TestCase;
use Symfony\Component\Cache\Adapter\TagAwareAdapter;
use Symfony\Component\Cache\CacheItem;

/** A question of the application is one lookup, however many reads it takes. WordPressTest has the drop-in. */
final class HitRateTest extends TestCase
{
    public function testLaravel(): void
    {
        $plain = new Repository(new Store(uniqid()));
        foreach ([$plain, $plain->tags(['one', 'two'])] as $cache) {
            $this->assertRemembers(fn() => $cache->remember('a', 60, fn() => false));
            $this->assertCounts(2, 3, fn() => [$cache->get('a'), $cache->many(['a', 'b', 7]), $cache->has('b')]);
            $this->assertCounts(1, 1, fn() => [$cache->pull('a'), $cache->pull('a')]);
            $this->assertCounts(0, 0, fn() => [$cache->put('n', 1), $cache->increment('n', 0.5), $cache->flush()]);
        }
        $this->assertCounts(0, 0, fn() => [$plain->add('b', 1, 60), $plain->lock('job', 5)->get(fn() => null)]);
        $this->assertCounts(0, 0, fn() => $plain->get('illuminate:queue:restart'));
    }

    public function testSymfony(): void
    {
        $pool = new CacheAdapter(uniqid());
        $this->assertRemembers(fn() => $pool->get('a', fn() => null));
        $this->assertCounts(2, 2, fn() => [...$pool->getItems(['a', 'b', 'c']), $pool->hasItem('a')]);
        $tagged = new TagAwareAdapter($pool);
        $this->assertRemembers(fn() => $tagged->get('tagged', fn(CacheItem $it) => $it->tag(['x', 'y'])->getKey()));
        $this->assertCounts(0, 0, fn() => $tagged->invalidateTags(['x']));
    }

    public function testPsrCaches(): void
    {
        $cache = new SimpleCache(uniqid());
        $this->assertRemembers(fn() => $cache->remember('a', 60, fn() => null, stale: 60));
        $this->assertCounts(3, 1, fn() => [$cache->get('a'), $cache->getMultiple(['a', 'b']), $cache->has('a')]);
        $pool = new Pool(uniqid());
        $this->assertRemembers(fn() => $pool->save($pool->getItem('a')->set(1)));
        $this->assertCounts(1, 2, fn() => [$pool->getItems(['a', 'b']), $pool->hasItem('b')]);
    }

    public function testARecentRateLeavesOutEarlierCounts(): void
    {
        $then = ['cache_hits' => 0, 'cache_misses' => 900, 'read_hits' => 0, 'read_misses' => 0];
        $this->assertSame('75.0%', HitRate::over([$then, ['cache_hits' => 3, 'cache_misses' => 901]])->percent());
        $this->assertSame('', HitRate::over([$then, ['read_hits' => 5] + $then])->percent());
        $this->assertSame('', HitRate::over([])->percent());
    }

    /** @group servers */
    public function testTheCommandAndThePageShowEachHost(): void
    {
        [$web1, $web2, $web3] = Server::threeHosts();
        $web1->run('ephpm_kv_count_lookups(9, 1); ephpm_kv_get("none");');
        // Under a lock, each read goes to its owner. It counts only for the host that asks.
        $web2->run('ephpm_kv_mset(range(0, 9)); ephpm_kv_lock("lock", 60); ephpm_kv_mget(range(0, 39));');
        $status = Server::await(
            '/CACHE HITS 15 MIN +READ HITS 15 MIN\nweb1 .*MiB  90.0%\nweb2 .*MiB {20,}25.0%\nweb3 .*MiB\n/',
            fn(): string => $web1->command('status')[1],
        );
        $this->assertStringContainsString("\ncache hits since the start: 90.0% (9 hits, 1 miss)\n", $status);
        $members = json_decode($web3->command('members', '--json')[1], true);
        $this->assertSame(['of' => 'read', 'hits' => 10, 'misses' => 30], $members[1]['recent_hits']);
        $this->assertMatchesRegularExpression(
            '/web1.*Cache hits.*mean 90.0%.*web2.*Read hits.*mean 25.0%.*web3.*mean –.*90.0% \(9 hits, 1 miss\)/s',
            $web1->page(),
        );
    }

    private function assertRemembers(callable $call): void
    {
        $this->assertCounts(0, 1, $call);
        $this->assertCounts(1, 0, $call);
    }

    private function assertCounts(int $hits, int $misses, callable $calls): void
    {
        $before = ephpm_kv_info();
        $calls();
        $counted = HitRate::between('cache', $before, ephpm_kv_info());
        $this->assertSame([$hits, $misses], [$counted->hits, $counted->misses]);
    }
}
