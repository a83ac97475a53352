<?php

// Shows the state of this host and its cluster. The page denies all requests until you set one of the two constants.
// ?refresh=5 reloads the page every 5 seconds.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

// What `php -r 'echo password_hash("your password", PASSWORD_DEFAULT), "\n";'` prints, in single quotes. The browser
// asks for the password; any user name will do. It travels with every request: serve this page over HTTPS.
const PASSWORD_HASH = '';

// Addresses or networks that need no password, such as ['127.0.0.1', '10.0.0.0/24', '2001:db8::/32']. The page checks
// REMOTE_ADDR. Behind an HTTP proxy that is the proxy's address, so use a password there.
const ALLOWED_ADDRESSES = [];

require __DIR__ . '/report/all.php';
require __DIR__ . '/page/access.php';
require __DIR__ . '/page/html.php';
require __DIR__ . '/page/style.php';
require __DIR__ . '/page/Graphs.php';
require __DIR__ . '/page/hosts.php';
require __DIR__ . '/page/keys.php';
require __DIR__ . '/page/limits.php';
require __DIR__ . '/page/memory.php';
require __DIR__ . '/page/calls.php';
require __DIR__ . '/page/page.php';

serve();
