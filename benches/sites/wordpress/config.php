<?php

// The site's wp-config.php.

declare(strict_types=1);

namespace Bench\Sites;

use WP_Error;

define('ABSPATH', dirname((string) getenv('SITE_FRAMEWORK')) . '/');
define('WP_CONTENT_DIR', (string) getenv('SITE_FOLDER'));
define('WP_HOME', 'http://localhost');
define('WP_SITEURL', 'http://localhost');
define('DB_NAME', 'wordpress');
define('DB_USER', 'root');
define('DB_PASSWORD', '');
define('DB_CHARSET', 'utf8mb4');
define('DISABLE_WP_CRON', true);
foreach (['AUTH', 'SECURE_AUTH', 'LOGGED_IN', 'NONCE'] as $scheme) {
    define("{$scheme}_KEY", "key of $scheme");
    define("{$scheme}_SALT", "salt of $scheme");
}
require (string) WP_CONTENT_DIR . '/hosts.php';
$table_prefix = 'wp_';

/** Nonces depend on the session, so all sides share one. */
const SESSION_TOKEN = 'the session of the benchmark';

require ABSPATH . 'wp-includes/plugin.php';
add_filter('pre_http_request', static fn(): WP_Error => new WP_Error('blocked', 'This site makes no requests.'));
add_filter('pre_wp_mail', static fn(): bool => false);
// Nonces would change at noon and at midnight, between two sides' pages.
add_filter('nonce_life', static fn(): int => PHP_INT_MAX);
require ABSPATH . 'wp-settings.php';
