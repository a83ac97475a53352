<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony\Bundle;

use Ephpm\Kv\Symfony\CacheAdapter;
use Symfony\Component\DependencyInjection\Argument\ServiceClosureArgument;
use Symfony\Component\DependencyInjection\ChildDefinition;
use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Exception\LogicException;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\Lock\Store\FlockStore;
use Symfony\Component\Lock\Store\SemaphoreStore;
use Symfony\Component\Lock\Store\StoreFactory as LockStoreFactory;
use Symfony\Component\RateLimiter\Storage\CacheStorage;
use Symfony\Component\Semaphore\Store\StoreFactory as SemaphoreStoreFactory;

/**
 * Puts our stores into the services that Symfony's bundles have defined.
 *
 * @internal
 */
final class StoresPass implements CompilerPassInterface
{
    /** These stores lock only on one host. */
    private const LOCAL_LOCKS = [FlockStore::class, SemaphoreStore::class];

    /** @throws LogicException if a limiter needs the lock component */
    public function process(ContainerBuilder $container): void
    {
        self::wireStores($container, 'lock', LockStoreFactory::class);
        self::wireDefaultLock($container);
        self::wireStores($container, 'semaphore', SemaphoreStoreFactory::class);
        self::wireLimiters($container);
        self::wireSessions($container);
    }

    private static function wireStores(ContainerBuilder $container, string $component, string $storeFactory): void
    {
        $ours = "ephpm.kv.$component";
        if (!$container->has("$ours.store")) {
            return;
        }
        $create = [$storeFactory, 'createStore'];
        foreach ($container->getDefinitions() as $id => $store) {
            if ($store->getFactory() === $create) {
                $isDefault = str_starts_with($id, ".$component.default.store.");
                $store->setFactory([Dsn::class, 'store'])
                    ->setArguments([new Reference("$ours.store"), $isDefault, $create, $store->getArgument(0)]);
            }
        }
        foreach (["$component.factory", (string)$container->findDefinition("$ours.factory")->getClass()] as $id) {
            if (!$container->has($id)) {
                $container->setAlias($id, "$ours.factory");
            }
        }
    }

    /** Newer Symfonys make `flock` and `semaphore` without their factory, and share them between the resources. */
    private static function wireDefaultLock(ContainerBuilder $container): void
    {
        if (!$container->has('lock.default.factory')) {
            return;
        }
        $choose = static fn(Reference $store): Reference
            => in_array($container->findDefinition((string)$store)->getClass(), self::LOCAL_LOCKS, true)
                ? new Reference('ephpm.kv.lock.store')
                : $store;
        $factory = $container->findDefinition('lock.default.factory');
        /** @var mixed $reference */
        $reference = $factory->getArguments()['index_0'] ?? null;
        if (!$reference instanceof Reference) {
            return;
        }
        $factory->replaceArgument(0, $choose($reference));
        $store = $container->findDefinition((string)$reference);
        if ($store instanceof ChildDefinition && $store->getParent() === 'lock.store.combined.abstract') {
            /** @var list<Reference> $parts */
            $parts = $store->getArgument(0);
            $store->replaceArgument(0, array_map($choose, $parts));
        }
    }

    /** Full memory evicts a cache pool first, and a limiter without a lock is not exact. */
    private static function wireLimiters(ContainerBuilder $container): void
    {
        foreach ($container->getDefinitions() as $id => $limiter) {
            if (!$limiter instanceof ChildDefinition || $limiter->getParent() !== 'limiter') {
                continue;
            }
            $storage = $container->findDefinition((string)$limiter->getArgument(1));
            $pool = $storage->getClass() === CacheStorage::class ? current($storage->getArguments()) : null;
            if (!$pool instanceof Reference || !self::isOurPool($container, (string)$pool)) {
                continue;
            }
            if (!$container->has('ephpm.kv.lock.factory')) {
                throw new LogicException("ephpm_kv needs a lock for \"$id\". Run: composer require symfony/lock");
            }
            $limiter->replaceArgument(1, new Reference('ephpm.kv.limiter.storage'));
            $limiter->replaceArgument(2, new Reference('ephpm.kv.lock.factory'));
        }
    }

    private static function isOurPool(ContainerBuilder $container, string $id): bool
    {
        $pool = $container->findDefinition($id);
        return $pool->getClass() === CacheAdapter::class
            || $pool instanceof ChildDefinition && self::isOurPool($container, $pool->getParent());
    }

    /** Ours is the innermost decorator, so the application's marshaller encrypts for both stores. */
    private static function wireSessions(ContainerBuilder $container): void
    {
        if ($container->has('session.handler')) {
            $container->register('ephpm.kv.session.handler', \SessionHandlerInterface::class)
                ->setDecoratedService('session.handler', 'ephpm.kv.session.old', PHP_INT_MAX)
                ->setFactory([Sessions::class, 'handler'])
                ->addArgument('%ephpm_kv.session%')
                ->addArgument(new ServiceClosureArgument(new Reference('ephpm.kv.session.old')));
        }
    }
}
