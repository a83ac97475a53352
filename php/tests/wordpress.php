<?php
// A host of WordPressTest: wordpress.php SOCKET ours|core [network]. It loads Debian's WordPress as far as options need it.
// EPHPM_KV_WORDPRESS names the folder of another release.
// Each line of its input is a request, as a PHP expression. It prints the result as a line of JSON.

declare(strict_types=1);

define('ABSPATH', (getenv('EPHPM_KV_WORDPRESS') ?: '/usr/share/wordpress') . '/');
define('WP_CONTENT_DIR', $argv[2] === 'ours' ? __DIR__ . '/../wordpress' : __DIR__);
define('DB_HOST', "localhost:$argv[1]");
define('MULTISITE', isset($argv[3]));
const DB_NAME = 'site', DB_USER = 'root', DB_PASSWORD = '', SHORTINIT = true;
$table_prefix = 'wp_';
$current_site = (object)['id' => 1];
$current_blog = (object)['blog_id' => 1, 'site_id' => 1];
require ABSPATH . 'wp-settings.php';
require_once ABSPATH . WPINC . '/l10n.php';
require __DIR__ . '/wordpress_calls.php';
require __DIR__ . '/wordpress_races.php';
error_reporting(E_ALL);
add_filter('override_load_textdomain', '__return_true');

while (($line = fgets(STDIN)) !== false) {
    wp_start_object_cache();
    $result = eval("return $line;");
    wp_cache_close();
    echo json_encode($result, JSON_PRESERVE_ZERO_FRACTION | JSON_THROW_ON_ERROR), "\n";
    wp_cache_init();
}
