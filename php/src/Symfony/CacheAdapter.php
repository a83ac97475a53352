<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use Ephpm\Kv\Calls;
use Ephpm\Kv\Extension;
use Ephpm\Kv\Lookups;
use Ephpm\Kv\Once;
use Symfony\Component\Cache\Adapter\AbstractAdapter;
use Symfony\Component\Cache\CacheItem;
use Symfony\Component\Cache\Marshaller\DefaultMarshaller;
use Symfony\Component\Cache\Marshaller\MarshallerInterface;

/** A pool of Symfony's cache. In `get()`, one process of the cluster computes a value; the others wait, or get the old one. */
final class CacheAdapter extends AbstractAdapter
{
    private const PREFIX = 'symfony:cache:';

    /** Whether reads ask the owner. */
    private bool $fresh = false;

    /** @param 'cache'|'keep' $kind with `keep`, full memory evicts no value, and refuses new ones */
    public function __construct(
        string $namespace = '',
        int $defaultLifetime = 0,
        private readonly MarshallerInterface $marshaller = new DefaultMarshaller(),
        private readonly string $kind = 'cache',
    ) {
        Extension::checkKind($kind);
        parent::__construct($namespace, $defaultLifetime);
        $this->setCallbackWrapper(self::computeOnce(...));
    }

    protected function doFetch(array $ids): iterable
    {
        $names = array_map(self::name(...), array_values($ids));
        $stored = $this->fresh ? array_map(Extension::fresh(...), $names) : Extension::many($names);
        // A fresh read repeats a lookup. Symfony marks the keys of its tags with one of two bytes, by release.
        foreach ($this->fresh ? [] : $names as $at => $name) {
            if (!\str_contains($name, "\0") && !\str_contains($name, "\1")) {
                Lookups::count($stored[$at] !== null);
            }
        }
        return array_map($this->marshaller->unmarshall(...), array_filter(array_combine($ids, $stored), is_string(...)));
    }

    protected function doHave(string $id): bool
    {
        $isHit = @ephpm_kv_exists(self::name($id));
        Lookups::count($isHit);
        return $isHit;
    }

    protected function doClear(string $namespace): bool
    {
        return Extension::deletePrefix(self::PREFIX . $namespace);
    }

    protected function doDelete(array $ids): bool
    {
        return Extension::delete(...array_map(self::name(...), array_values($ids)));
    }

    protected function doSave(array $values, int $lifetime): array|bool
    {
        $values = $this->marshaller->marshall($values, $failed);
        // The older values are out of date.
        $this->kind === 'keep' || $this->doDelete(array_map(strval(...), $failed));
        $names = array_map(self::name(...), array_keys($values));
        $calls = array_map(fn(string $value): array => Calls::set($value, $lifetime, $this->kind), $values);
        $results = array_combine(array_keys($values), Calls::run(array_combine($names, $calls)));
        return [...$failed, ...array_keys($results, null, true)];
    }

    /** Symfony 5.4 keeps getId() private. */
    private function idOf(string $key): string
    {
        return (new \ReflectionMethod(parent::class, 'getId'))->invoke($this, $key);
    }

    private static function name(string $id): string
    {
        return Extension::key(self::PREFIX . $id);
    }

    private static function computeOnce(callable $compute, CacheItem $item, bool &$save, self $pool, \Closure $addMetadata): mixed
    {
        // The value must be stored before the lock ends.
        $save = false;
        $load = static function () use ($compute, $item, $pool, $addMetadata): mixed {
            $pool->fresh = true;
            $stored = $item->isHit() ? null : $pool->getItem($item->getKey());
            [$pool->fresh, $keep] = [false, true];
            if ($stored?->isHit()) {
                return $stored->get();
            }
            $item->set($compute($item, $keep));
            if ($keep) {
                $addMetadata($item);
                $pool->save($item);
            }
            return $item->get();
        };
        return Once::run(self::name($pool->idOf($item->getKey())), $load, $item->isHit() ? $item->get(...) : null);
    }
}
