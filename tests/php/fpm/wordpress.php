<?php
// Debian's WordPress with the drop-in. It shows a page, or evaluates CODE as a plugin would. SITE is the site's folder.

define('ABSPATH', '/usr/share/wordpress/');
define('WP_CONTENT_DIR', $_SERVER['SITE']);
define('DB_HOST', "localhost:$_SERVER[SITE]/database.sock");
const DB_NAME = 'site', DB_USER = 'root', DB_PASSWORD = '', DB_CHARSET = 'utf8mb4', WP_HOME = 'http://site.test', WP_SITEURL = WP_HOME;
const DISABLE_WP_CRON = true, WP_HTTP_BLOCK_EXTERNAL = true, WP_USE_THEMES = true, WP_DEFAULT_THEME = 'plain';
$_SERVER += ['HTTP_HOST' => 'site.test', 'SERVER_NAME' => 'site.test', 'REQUEST_URI' => '/'];
$table_prefix = 'wp_';
if (isset($_SERVER['INSTALL'])) {
    (new mysqli('localhost', DB_USER, socket: WP_CONTENT_DIR . '/database.sock'))->query('CREATE DATABASE site');
    define('WP_INSTALLING', true);
}
require ABSPATH . 'wp-settings.php';
add_filter('pre_http_request', fn() => new WP_Error());
add_filter('pre_wp_mail', '__return_true');

if (isset($_SERVER['INSTALL'])) {
    require ABSPATH . 'wp-admin/includes/upgrade.php';
    wp_install('Site', 'anne', 'anne@site.test', false);
} elseif (isset($_SERVER['CODE'])) {
    echo json_encode(eval('return ' . wp_unslash($_SERVER['CODE']) . ';'));
} else {
    add_action('wp_footer', function () {
        wp_cache_add('views', 0, 'counter');
        wp_cache_incr('views', 1, 'counter');
    });
    remove_action('template_redirect', 'redirect_canonical');
    wp();
    require ABSPATH . WPINC . '/template-loader.php';
}
