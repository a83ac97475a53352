<?php

// A page that needs both the module and the library.

declare(strict_types=1);

require __DIR__ . '/vendor/autoload.php';

$version = Composer\InstalledVersions::getPrettyVersion('ephpm/kv');
$cache = new Ephpm\Kv\SimpleCache();
$cached = $cache->get($_GET['key'], 0);
$count = ephpm_kv_incr($_GET['key']);
$cache->set($_GET['key'], $count);
echo "library $version, count $count, cached $cached";
