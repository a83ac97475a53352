<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

/**
 * Laravel's tags, whose first users agree on an id. With Laravel's own, a host that has no copy of an id yet writes a new one,
 * which flushes the tag.
 *
 * @internal
 * @property Store $store
 */
final class TagSet extends \Illuminate\Cache\TagSet
{
    public function tagId($name)
    {
        $key = $this->tagKey($name);
        return $this->store->get($key) ?: $this->store->agree($key, bin2hex(random_bytes(11))) ?: $this->resetTag($name);
    }
}
