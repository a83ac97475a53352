<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony;

use Ephpm\Kv\Symfony\Bundle\EphpmKvExtension;
use Ephpm\Kv\Symfony\Bundle\StoresPass;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Extension\ExtensionInterface;
use Symfony\Component\HttpKernel\Bundle\Bundle;

/** Replaces Symfony's default stores of the cache, locks, semaphores, rate limiters and sessions. */
final class EphpmKvBundle extends Bundle
{
    public function build(ContainerBuilder $container): void
    {
        $container->addCompilerPass(new StoresPass());
    }

    protected function createContainerExtension(): ExtensionInterface
    {
        return new EphpmKvExtension();
    }
}
