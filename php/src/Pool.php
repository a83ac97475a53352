<?php

declare(strict_types=1);

namespace Ephpm\Kv;

use Psr\Cache\CacheItemInterface;
use Psr\Cache\CacheItemPoolInterface;

/** PSR-6 over the keys of the cluster. Works with versions 1 to 3 of psr/cache. Values are kept as {@see SimpleCache} does. */
final class Pool implements CacheItemPoolInterface
{
    private readonly Space $space;

    /** @var array<string, Item> saved later */
    private array $deferred = [];

    /**
     * @param string $prefix of all keys of this pool; clear() deletes no others
     * @param 'cache'|'keep' $kind with `keep`, full memory evicts no value, and refuses new ones
     */
    public function __construct(string $prefix = 'pool:', string $kind = 'cache')
    {
        $this->space = new Space($prefix, kind: $kind);
    }

    /** Deferred items are saved with the pool at the latest. */
    public function __destruct()
    {
        $this->commit();
    }

    public function getItem($key): Item
    {
        $name = $this->name($key);
        if (isset($this->deferred[$key])) {
            return $this->deferred[$key]->asStored();
        }
        $stored = $this->space->get($name);
        return $stored === null ? new Item($key) : new Item($key, true, $stored[0]);
    }

    /** @return iterable<string, Item> */
    public function getItems(array $keys = []): iterable
    {
        $items = [];
        foreach ($keys as $key) {
            $items[$key] = $this->getItem($key);
        }
        return StringKeys::of($items);
    }

    public function hasItem($key): bool
    {
        return $this->getItem($key)->isHit();
    }

    public function clear(): bool
    {
        $this->deferred = [];
        return $this->space->clear();
    }

    public function deleteItem($key): bool
    {
        $name = $this->name($key);
        unset($this->deferred[$key]);
        return Extension::delete($name);
    }

    public function deleteItems(array $keys): bool
    {
        array_map(InvalidKey::check(...), $keys);
        return !in_array(false, array_map($this->deleteItem(...), $keys), true);
    }

    public function save(CacheItemInterface $item): bool
    {
        if (!$item instanceof Item) {
            return false;
        }
        $name = $this->name($item->getKey());
        unset($this->deferred[$item->getKey()]);
        $left = $item->secondsLeft();
        if ($left !== null && $left <= 0) {
            return Extension::delete($name);
        }
        $saved = $this->space->set($name, $item->get(), $left ?? 0);
        $saved && $item->markSaved();
        return $saved;
    }

    public function saveDeferred(CacheItemInterface $item): bool
    {
        if (!$item instanceof Item) {
            return false;
        }
        try {
            $this->deferred[$item->getKey()] = (clone $item)->set(unserialize(serialize($item->get())));
            return true;
        } catch (\Exception) {
            // It fails in the same way, and deletes the older value.
            return $this->save($item);
        }
    }

    public function commit(): bool
    {
        $all = true;
        foreach ($this->deferred as $item) {
            $all = $this->save($item) && $all;
        }
        return $all;
    }

    private function name(mixed $key): string
    {
        return $this->space->name(InvalidKey::check($key));
    }
}
