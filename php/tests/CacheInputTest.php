<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Pool;
use Ephpm\Kv\SimpleCache;
use Ephpm\Kv\Symfony\CacheAdapter;
use PHPUnit\Framework\TestCase;

final class CacheInputTest extends TestCase
{
    public function testLongKeysStayApartAndFarExpiriesAreStored(): void
    {
        $long = str_repeat('x', 2000);
        foreach ([new Pool('long:'), new CacheAdapter('long')] as $pool) {
            $item = $pool->getItem("{$long}a")->set('a')->expiresAt(new \DateTime('9999-12-31'));
            $this->assertSame([true, 'a'], [$pool->save($item), $item->get()]);
            $this->assertSame(['a', false], [$pool->getItem("{$long}a")->get(), $pool->hasItem("{$long}b")]);
            $this->assertSame([true, false], [$pool->clear(), $pool->hasItem("{$long}a")]);
        }
        $this->assertSame(0, ephpm_kv_count_prefix('long:0:xxx'));
    }

    public function testKeysOfDigitsStayStrings(): void
    {
        foreach ([(new Pool())->getItems(['123']), (new SimpleCache())->getMultiple(['123'], 7)] as $results) {
            $this->assertCount(1, $results);
            foreach ($results as $key => $result) {
                $this->assertSame(['123', $result], [$key, $results['123']]);
            }
        }
    }

    public function testAnUnreadableValueIsAMiss(): void
    {
        [$cache, $pool] = [new SimpleCache('bad:'), new Pool('bad:')];
        foreach (['', 'junk', 'a:1:{i:0;O:4:"Gone":0:{}}', 'O:8:"DateTime":0:{}'] as $stored) {
            ephpm_kv_set('bad:0:k', $stored);
            $this->assertSame(['none', false, false], [$cache->get('k', 'none'), $cache->has('k'), $pool->hasItem('k')]);
        }
    }

    public function testAnOldValueIsServedOnlyWhileAnotherProcessComputes(): void
    {
        $remember = static fn(?string $new): ?string => (new SimpleCache('old:'))->remember('k', 60, static fn() => $new, stale: 60);
        $this->assertSame([null, null], [$remember(null), $remember('second')]);
        ephpm_kv_del('old:0:current:k');
        ephpm_kv_set('computing:old:0:k', 'another');
        $this->assertNull($remember('third'));
        ephpm_kv_del('computing:old:0:k');
        $this->assertSame(['fourth', false], [$remember('fourth'), ephpm_kv_exists('computing:old:0:k')]);
    }
}
