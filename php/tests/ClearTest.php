<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\RateLimiter;
use Ephpm\Kv\Laravel\Store;
use Ephpm\Kv\SimpleCache;
use Ephpm\Kv\Symfony\LockStore;
use Illuminate\Cache\Repository;
use PHPUnit\Framework\TestCase;
use Symfony\Component\Lock\LockFactory;

/** A clear deletes the keys of its old generation, in which the prefix of another cache may lie. */
final class ClearTest extends TestCase
{
    /** @dataProvider prefixes */
    public function testAClearSparesACacheInsideItsGeneration(string $outer, string $inner): void
    {
        [$cache, $other] = [new SimpleCache($outer), new SimpleCache("{$outer}0:$inner")];
        $this->assertSame([true, true, true], [$other->set('k', 'theirs'), $cache->set('k', 'ours'), $cache->clear()]);
        $this->assertSame([null, 'theirs'], [$cache->get('k'), $other->get('k')]);
    }

    public static function prefixes(): array
    {
        return [
            'the generation itself' => ['same:', ''],
            'deeper' => ['deeper:', 'blog:'],
            'characters of a pattern' => ['a[b]*\\?:', 'c[d]:'],
            'the inner prefix is masked' => ['masked:', 'sess_' . str_repeat('a', 26) . ':'],
            'the outer prefix is masked' => ['sess_' . str_repeat('a', 26) . ':', 'blog:'],
            'too long for a pattern' => [str_repeat('*', 600), 'blog:'],
        ];
    }

    public function testAClearHidesAValueThatIsBeingComputed(): void
    {
        $cache = new SimpleCache('midway:');
        $this->assertSame('old', $cache->remember('k', 60, fn() => $cache->clear() ? 'old' : ''));
        $this->assertSame('new', $cache->remember('k', 60, fn() => 'new'));
    }

    public function testEachWriteProtectsItsCache(): void
    {
        $writes = [
            fn(Store $store) => $store->put('k', 1, 60), fn(Store $store) => $store->forever('k', 1),
            fn(Store $store) => $store->add('k', 1, 60), fn(Store $store) => $store->increment('k'),
            fn(Store $store) => $store->lock('k', 60)->get(), fn(Store $store) => (new RateLimiter(new Repository($store)))->hit('k'),
            fn(Store $store) => (new LockFactory(new LockStore($store->getPrefix())))->createLock('generation', 60, false)->acquire(),
        ];
        foreach ($writes as $number => $write) {
            $this->assertNotFalse($write(new Store("tenant:0:$number:")), "write $number");
        }
        $theirs = ephpm_kv_keys('tenant:0:*');
        $outer = new Store('tenant:');
        $outer->putMany(array_fill_keys(array_map(static fn(int $number): string => "ours$number", range(1, 2500)), 'x'), 60);
        $this->assertSame([count($theirs) + 2500, true], [ephpm_kv_count_prefix('tenant:0:'), $outer->flush()]);
        $this->assertEqualsCanonicalizing($theirs, ephpm_kv_keys('tenant:0:*'));
    }

    public function testAClearDeletesItsKeysAmongThoseOfAnotherCache(): void
    {
        [$cache, $other] = [new Store('among:'), new Store('among:0:')];
        $this->assertSame([true, true, true, true], [$other->lock('k')->get(), $other->forever('k', 1), $cache->forever('k', 2), $cache->flush()]);
        $this->assertEqualsCanonicalizing(['among:0:lock:k', 'among:0:0:k', 'among:0:generation'], ephpm_kv_keys('among:0:*'));
    }

    public function testAValueNamedLikeAGenerationIsDeleted(): void
    {
        $cache = new SimpleCache('named:');
        $cache->setMultiple(['generation' => 'Z', '5' => 1]);
        $this->assertSame([2, true, 0], [ephpm_kv_count_prefix('named:0:'), $cache->clear(), ephpm_kv_count_prefix('named:0:')]);
    }

    public function testOnlyAWriteUnderAnInnerPrefixCostsACounter(): void
    {
        (new SimpleCache('cost:plain:'))->set('k', 1);
        (new SimpleCache('cost:1:'))->get('k');
        (new SimpleCache('cost:2:'))->set('k', 1);
        $this->assertEqualsCanonicalizing(['cost:plain:0:k', 'cost:2:0:k', 'cost:2:generation'], ephpm_kv_keys('cost:*'));
    }
}
