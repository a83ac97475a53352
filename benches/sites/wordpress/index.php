<?php

declare(strict_types=1);

namespace Bench\Sites;

require __DIR__ . '/../Meter.php';
Meter::begin(static fn(): int => get_num_queries());
define('WP_USE_THEMES', true);
require __DIR__ . '/config.php';

switch (getenv('REQUEST_URI')) {
    case '/sign-in':
        wp_set_auth_cookie(1, token: SESSION_TOKEN);
        break;
    case '/flush':
        http_response_code(wp_cache_flush() ? 200 : 500);
        break;
    default:
        wp();
        require ABSPATH . 'wp-includes/template-loader.php';
}
