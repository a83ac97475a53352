<?php

// Boots a kernel with the configuration in the first argument, uses each part, and prints where its data went.
// EPHPM_KV_SYMFONY names the autoloader of another Symfony than that of Debian.

declare(strict_types=1);

use Ephpm\Kv\Tests\ShopKernel;
use Symfony\Component\Cache\Marshaller\SodiumMarshaller;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\Filesystem\Filesystem;
use Symfony\Component\HttpFoundation\Session\Storage\Handler\PdoSessionHandler;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Semaphore\SemaphoreFactory;

require __DIR__ . '/ours.php';
$parts = ['Bundle/FrameworkBundle', 'Component/Lock', 'Component/RateLimiter', 'Component/Semaphore'];
foreach ($parts as $part) {
    require_once getenv('EPHPM_KV_SYMFONY') ?: "Symfony/$part/autoload.php";
}
require __DIR__ . '/ShopKernel.php';

$dir = sys_get_temp_dir() . '/ephpm-kv-symfony-' . bin2hex(random_bytes(8));
mkdir($dir);
register_shutdown_function((new Filesystem())->remove(...), $dir);
ini_set('session.save_path', $dir);
$database = "sqlite:$dir/sessions.db";
(new PdoSessionHandler($database))->createTable();

$options = json_decode($argv[1], true) + ['encrypts' => false, 'lock' => LockFactory::class, 'env' => []];
$_ENV += $options['env'];
$config = array_intersect_key($options, ['framework' => 0, 'ephpm_kv' => 0]);
// Login throttling has no lock either.
$limit = ['policy' => 'fixed_window', 'limit' => 1, 'interval' => '1 hour', 'lock_factory' => null];
$config['framework']['rate_limiter'] = ['api' => $limit];
$config['framework']['lock'] ??= true;
// The second request then only renews the session.
$config['framework']['session']['metadata_update_threshold'] = 600;

$kernel = new ShopKernel($dir, $config, function (ContainerBuilder $container) use ($options, $database): void {
    $container->register('database', PdoSessionHandler::class)->addArgument($database);
    $used = ['locks' => $options['lock'], 'semaphores' => SemaphoreFactory::class, 'limits' => 'limiter.api'];
    foreach ($used as $alias => $id) {
        $container->setAlias($alias, $id)->setPublic(true);
    }
    $_ENV['KEY'] = base64_encode(sodium_crypto_box_keypair());
    foreach ($options['encrypts'] ? ['cache.default_marshaller', 'session.marshaller'] : [] as $id) {
        $container->register("$id.sodium", SodiumMarshaller::class)
            ->setDecoratedService($id)
            ->setArguments([['%env(base64:KEY)%'], new Reference('.inner')]);
    }
});
try {
    $id = $kernel->serve(function (object $session): string {
        $session->set('card', 'secret text');
        return $session->getId();
    })->getContent();
} catch (Exception $error) {
    exit($error->getMessage());
}
$get = $kernel->getContainer()->get(...);
$get('cache.app')->get('card', fn(): string => 'secret text');
$held = [$get('locks')->createLock('job'), $get('semaphores')->createSemaphore('export', 1)];
$works = $held[0]->acquire() && !$get('locks')->createLock('job')->acquire()
    && $held[1]->acquire() && !$get('semaphores')->createSemaphore('export', 1)->acquire()
    && $get('limits')->create()->consume()->isAccepted() && !$get('limits')->create()->consume()->isAccepted()
    && $get('cache.app')->getItem('card')->get() === 'secret text';

// A second kernel of the process must find the session.
$kernel->shutdown();
$_COOKIE[session_name()] = $id;
$card = $kernel->serve(function (object $session): ?string {
    $session->start();
    // PHP reads the new id, to see whether it is free.
    session_create_id();
    return $session->get('card');
})->getContent();

$form = fn(mixed $data): ?string => $data ? (str_contains($data, 'secret text') ? 'plain' : 'encrypted') : null;
$prefix = fn(string $part): ?string
    => preg_match("/(\w+):$part:/", json_encode([ephpm_kv_keys('*'), ephpm_kv_locks()]), $found) ? $found[1] : null;
echo json_encode([
    'works' => $works && $card === 'secret text',
    'cache' => $form(ephpm_kv_get(ephpm_kv_keys('*card')[0] ?? 'none')),
    'lock' => $prefix('lock'),
    'semaphore' => $prefix('semaphore'),
    'limit' => $prefix('limit'),
    'limit is locked' => (fn(): bool => $this->lockFactory !== null)->call($get('limits')),
    'session' => $form(ephpm_kv_get("session:{{$id}}")),
    'file' => $form(@file_get_contents("$dir/sess_$id")),
    'database' => $form((new PDO($database))->query('SELECT sess_data FROM sessions')->fetchColumn()),
]);
