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
     * @param 'php'|'igbinary' $serializer of arrays and objects
     * @param 'none'|'zlib' $compression of values from 1 KiB on
     */
    public function __construct(
        string $prefix = 'pool:',
        string $kind = 'cache',
        string $serializer = 'php',
        string $compression = 'none',
    ) {
        $this->space = new Space($prefix, new Codec($serializer, $compression), $kind);
    }

    /** Deferred items are saved with the pool at the latest. */
    public function __destruct()
    {
        $this->commit();
    }

    public function getItem($key): Item
    {
        return $this->item($key = InvalidKey::check($key), $this->space->get($key));
    }

    /** @return iterable<string, Item> */
    public function getItems(array $keys = []): iterable
    {
        $items = [];
        foreach ($this->space->getMany(array_map(InvalidKey::check(...), array_values($keys))) as $key => $found) {
            $items[$key] = $this->item((string)$key, $found);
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
        return $this->deleteItems([$key]);
    }

    public function deleteItems(array $keys): bool
    {
        $keys = array_map(InvalidKey::check(...), array_values($keys));
        foreach ($keys as $key) {
            unset($this->deferred[$key]);
        }
        return $this->space->delete(...$keys);
    }

    public function save(CacheItemInterface $item): bool
    {
        if (!$item instanceof Item) {
            return false;
        }
        unset($this->deferred[$item->getKey()]);
        $left = $item->secondsLeft();
        $saved = $this->space->set([InvalidKey::check($item->getKey()) => [$item->get(), $left]]);
        $saved && ($left ?? 1) > 0 && $item->markSaved();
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
        $entries = array_map(static fn(Item $item): array => [$item->get(), $item->secondsLeft()], $this->deferred);
        $this->deferred = [];
        return $entries === [] || $this->space->set($entries);
    }

    /** @param array{mixed}|null $found */
    private function item(string $key, ?array $found): Item
    {
        if (isset($this->deferred[$key])) {
            return $this->deferred[$key]->asStored();
        }
        Lookups::count($found !== null);
        return new Item($key, $found !== null, $found[0] ?? null);
    }
}
