<?php

// A host of FormatsTest: formats.php LIBRARY SERIALIZER COMPRESSION FILE write|read. The file carries the stored bytes
// from a writer to a reader. A reader prints for each cache and value "hit", "miss" or "wrong".

declare(strict_types=1);

use Ephpm\Kv\Laravel\Provider;
use Ephpm\Kv\Pool;
use Ephpm\Kv\SimpleCache;
use Ephpm\Kv\Symfony\CacheAdapter;
use Symfony\Component\Cache\Marshaller\DefaultMarshaller;
use Symfony\Component\Cache\Marshaller\DeflateMarshaller;
use Symfony\Component\Cache\Psr16Cache;

[, $library, $serializer, $compression, $file, $verb] = $argv;
define('WP_EPHPM_KV_SERIALIZER', $serializer);
define('WP_EPHPM_KV_COMPRESSION', $compression);
const DB_NAME = 'site';
$table_prefix = 'wp_';
require "$library/tests/ours.php";
require "$library/wordpress/object-cache.php";
require 'Illuminate/autoload.php';
require 'Symfony/Component/Cache/autoload.php';

function is_multisite(): bool
{
    return false;
}

$app = new Illuminate\Foundation\Application();
$store = ['driver' => 'ephpm_kv', 'serializer' => $serializer, 'compression' => $compression];
$app->instance('config', new Illuminate\Config\Repository(['cache' => ['stores' => ['ours' => $store]]]));
array_map($app->register(...), [Illuminate\Cache\CacheServiceProvider::class, Provider::class]);
$marshaller = new DeflateMarshaller(new DefaultMarshaller($serializer === 'igbinary' && extension_loaded('igbinary')));
$caches = array_map(static fn(object $cache): array => [$cache->set(...), $cache->get(...)], [
    'Laravel' => $app['cache']->store('ours')->tags('tag'),
    'PSR-16' => new SimpleCache('simple:', 'cache', $serializer, $compression),
    'PSR-6' => new Psr16Cache(new Pool('pool:', 'cache', $serializer, $compression)),
    'Symfony' => new Psr16Cache(new CacheAdapter('', 0, $marshaller)),
]);
wp_cache_init();
foreach (['posts', 'options'] as $group) {
    $caches[$group] = [fn($key, $value) => wp_cache_set($key, $value, $group), fn($key) => wp_cache_get($key, $group)];
}
// The array ends as the stamp of an option does, and the text begins as a compressed value.
$values = ['integer' => 5, 'text' => "\0z", 'array' => [new stdClass(), '#'], 'long' => array_fill(0, 5000, 'a row')];

$verb === 'read' && ephpm_kv_mset(unserialize(file_get_contents($file)));
$said = [];
foreach ($caches as $name => [$set, $get]) {
    foreach ($values as $key => $value) {
        $verb === 'write' && $set($key, $value);
        $said[$name][] = $get($key) == $value ? 'hit' : ($get($key) ? 'wrong' : 'miss');
    }
}
$keys = preg_grep('/^wp:\w+::/', ephpm_kv_keys(), PREG_GREP_INVERT);
$verb === 'write' && file_put_contents($file, serialize(array_combine($keys, ephpm_kv_mget($keys))));
echo json_encode(array_map(static fn(array $words): string => implode(' ', $words), $said));
