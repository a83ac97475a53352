<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony\Bundle;

use Ephpm\Kv\Symfony\CacheAdapter;
use Ephpm\Kv\Symfony\LimiterStorage;
use Ephpm\Kv\Symfony\LockStore;
use Ephpm\Kv\Symfony\SemaphoreStore;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Extension\Extension;
use Symfony\Component\DependencyInjection\Extension\PrependExtensionInterface;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\RateLimiter\RateLimiterFactory;
use Symfony\Component\Semaphore\SemaphoreFactory;

/**
 * Defines our services for the components that the application has.
 *
 * @internal
 */
final class EphpmKvExtension extends Extension implements PrependExtensionInterface
{
    private const ADAPTER = 'cache.adapter.ephpm_kv';

    public function prepend(ContainerBuilder $container): void
    {
        $container->prependExtensionConfig('framework', ['cache' => ['app' => self::ADAPTER]]);
    }

    /** @param array<array-key, mixed> $configs */
    public function load(array $configs, ContainerBuilder $container): void
    {
        /** @var array{prefix: string, ends_with_process: bool, session: ?string} $config */
        $config = $this->processConfiguration(new Configuration(), $configs);
        $container->setParameter('ephpm_kv.session', $config['session']);

        foreach ([self::ADAPTER => 'cache', self::ADAPTER . '_keep' => 'keep'] as $id => $kind) {
            $container->register($id, CacheAdapter::class)
                ->setAbstract(true)
                ->setArguments(['', 0, new Reference('cache.default_marshaller'), $kind])
                ->addMethodCall('setLogger', [new Reference('logger', ContainerBuilder::IGNORE_ON_INVALID_REFERENCE)])
                ->addTag('cache.pool', ['clearer' => 'cache.default_clearer', 'reset' => 'reset'])
                ->addTag('monolog.logger', ['channel' => 'cache']);
        }

        $components = [
            'lock' => [LockFactory::class, LockStore::class],
            'semaphore' => [SemaphoreFactory::class, SemaphoreStore::class],
        ];
        foreach ($components as $name => [$factory, $store]) {
            if (class_exists($factory)) {
                $container->register("ephpm.kv.$name.store", $store)
                    ->setArgument('$prefix', "{$config['prefix']}$name:")
                    ->setArgument('$endsWithProcess', $config['ends_with_process']);
                $container->register("ephpm.kv.$name.factory", $factory)
                    ->addArgument(new Reference("ephpm.kv.$name.store"));
            }
        }

        if (class_exists(RateLimiterFactory::class)) {
            $container->register('ephpm.kv.limiter.storage', LimiterStorage::class)
                ->addArgument("{$config['prefix']}limit:");
        }
    }
}
