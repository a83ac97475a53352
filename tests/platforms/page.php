<?php
// Answers with the value of the expression in the request, if the test that has started this server sent it.

declare(strict_types=1);

if (hash_equals(getenv('TOKEN') ?: exit, $_SERVER['HTTP_TOKEN'] ?? '')) {
    echo serialize([eval('return ' . file_get_contents('php://input') . ';')]);
}
