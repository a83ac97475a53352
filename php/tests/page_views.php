<?php
// Two processes count with examples/page_views.php, and both drain meanwhile: page_views.php DSN. Prints the table.

declare(strict_types=1);

require __DIR__ . '/../../examples/page_views.php';

// A connection must not cross the fork.
$child = pcntl_fork();
$views = new PageViews($database = new PDO($argv[1]));
for ($round = 0; $round < 50; $round++) {
    array_map(PageViews::count(...), ['/a', '/a', '/A', "/it's", '007', '7']);
    $views->drain() || print "a drain has failed\n";
}
if ($child !== 0) {
    pcntl_wait($status);
    foreach ($database->query('SELECT page, views FROM page_views ORDER BY page') as [$page, $count]) {
        echo "$page=$count ";
    }
}
