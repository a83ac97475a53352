<?php
// Follows the cluster's code version, then prints the result of the file `code` as this host has compiled it.
declare(strict_types=1);
require $_GET['examples'] . '/opcache_version.php';
if (isset($_GET['raise'])) {
    code_version_raise();
}
code_version_follow();
echo require $_GET['code'];
