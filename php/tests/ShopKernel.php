<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Symfony\EphpmKvBundle;
use Psr\Log\NullLogger;
use Symfony\Bundle\FrameworkBundle\FrameworkBundle;
use Symfony\Component\Config\Loader\LoaderInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\HttpFoundation\Request;
use Symfony\Component\HttpFoundation\Response;
use Symfony\Component\HttpKernel\Kernel;

/** A Symfony application with the bundle. */
final class ShopKernel extends Kernel
{
    /**
     * @param array<string, array> $config by extension
     * @param \Closure(ContainerBuilder): mixed $services defines the application's own
     */
    public function __construct(
        private readonly string $dir,
        private readonly array $config,
        private readonly \Closure $services,
    ) {
        parent::__construct('prod', false);
    }

    public function registerBundles(): iterable
    {
        return [new FrameworkBundle(), new EphpmKvBundle()];
    }

    public function registerContainerConfiguration(LoaderInterface $loader): void
    {
        $loader->load(function (ContainerBuilder $container): void {
            $session = ['storage_factory_id' => 'session.storage.factory.native', 'handler_id' => null];
            $container->loadFromExtension('framework', ['secret' => 'secret', 'session' => $session]);
            array_map($container->loadFromExtension(...), array_keys($this->config), $this->config);
            $container->register('logger', NullLogger::class);
            ($this->services)($container);
        });
    }

    public function getProjectDir(): string
    {
        return $this->dir;
    }

    /** Handles the current request. `$page` gets its session, and returns the body. */
    public function serve(\Closure $page): Response
    {
        $request = Request::createFromGlobals();
        $request->attributes->set('_controller', fn(): Response => new Response($page($request->getSession())));
        return $this->handle($request, catch: false);
    }
}
