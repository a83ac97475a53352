<?php

// A page with a session of PHP, Laravel or Symfony. It prints the count in the session; 0: not logged in.

declare(strict_types=1);

use Ephpm\Kv\Laravel\Provider;
use Ephpm\Kv\Tests\ShopKernel;
use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Config\Repository;
use Illuminate\Foundation\Application;
use Illuminate\Http\Request;
use Illuminate\Http\Response;
use Illuminate\Redis\RedisServiceProvider;
use Illuminate\Session\Middleware\StartSession;
use Illuminate\Session\SessionServiceProvider;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\HttpFoundation\Session\Storage\Handler\RedisSessionHandler;

define('SITE', $_GET['site']);

/** Does what the request asks for, and returns the body. */
function page(int $count, Closure $put, Closure $regenerate, Closure $logOut): string
{
    foreach (explode(',', $_GET['do']) as $action) {
        match ($action) {
            'look', 'read' => null,
            'slow' => usleep(2_000),
            'login' => [$regenerate(), $put('count', $count = 1)],
            'add' => $count > 0 && $put('count', ++$count),
            'regenerate' => $regenerate(),
            'logout' => [$logOut(), $count = 0],
            'grow' => $put('large', str_repeat('x', 2 << 20)),
            'name' => $_GET['kind'] === 'laravel' || ephpm_kv_session_user('anne'),
            'hold' => [ephpm_kv_incr('holding'), flock(fopen(SITE . '/gate', 'r'), LOCK_SH)],
        };
    }
    return (string)$count;
}

function php(): void
{
    session_start(['read_and_close' => $_GET['do'] === 'look']) || throw new RuntimeException('no session');
    $put = fn(string $name, mixed $value): mixed => $_SESSION[$name] = $value;
    echo page($_SESSION['count'] ?? 0, $put, fn(): bool => session_regenerate_id(true), session_destroy(...));
}

function laravel(string $stores): void
{
    require 'Illuminate/autoload.php';
    $app = new Application();
    $app->instance('config', new Repository([
        'cache' => ['prefix' => 'shop', 'stores' => ['redis' => ['driver' => 'redis']]],
        'database' => ['redis' => ['default' => ['host' => SITE . '/redis.sock', 'port' => 0]]],
        'session' => [
            'driver' => $stores,
            'lifetime' => ini_get('session.gc_maxlifetime') / 60,
            'cookie' => session_name(),
            'lottery' => [1, 10],
            'expire_on_close' => true,
            'path' => '/',
            'domain' => null,
        ],
    ]));
    $providers = [RedisServiceProvider::class, CacheServiceProvider::class, SessionServiceProvider::class];
    array_map($app->register(...), [...$providers, Provider::class]);
    if (str_contains($_GET['do'], 'name')) {
        $app['config']['auth'] = ['defaults' => ['guard' => 'web'], 'guards' => ['web' => ['driver' => 'anne']]];
        $app->instance('request', Request::capture());
        $app->register(Illuminate\Auth\AuthServiceProvider::class);
        $app['auth']->viaRequest('anne', fn(): object => new Illuminate\Auth\GenericUser(['id' => 'anne']))->user();
    }
    $app[StartSession::class]->handle(Request::capture(), function (Request $request): Response {
        $session = $request->session();
        $newId = fn(): bool => $session->migrate(true);
        return new Response(page($session->get('count', 0), $session->put(...), $newId, $session->invalidate(...)));
    })->sendHeaders()->sendContent();
}

function symfony(string $stores): void
{
    require 'Symfony/Bundle/FrameworkBundle/autoload.php';
    require SITE . '/php/tests/ShopKernel.php';
    $_ENV['STORES'] = str_replace('redis', 'old', $stores);
    $config = ['framework' => ['session' => ['handler_id' => 'handler']], 'ephpm_kv' => ['session' => '%env(STORES)%']];
    $kernel = new ShopKernel(SITE, $config, function (ContainerBuilder $container): void {
        $container->register('redis', Redis::class)->addMethodCall('connect', [SITE . '/redis.sock']);
        $container->register('handler', RedisSessionHandler::class)->addArgument(new Reference('redis'));
    });
    $kernel->serve(function (object $session): string {
        $newId = fn(): bool => $session->migrate(true);
        return page($session->get('count', 0), $session->set(...), $newId, $session->invalidate(...));
    })->sendHeaders()->sendContent();
}

if (isset($_GET['stores'])) {
    ini_set('session.save_handler', $_GET['stores']);
}
if ($_GET['kind'] === 'php') {
    php();
} else {
    require SITE . '/php/tests/ours.php';
    // A framework has its own setting, and must not depend on that of PHP.
    $stores = ini_set('session.save_handler', 'files');
    $_GET['kind'] === 'laravel' ? laravel($stores) : symfony($stores);
}
