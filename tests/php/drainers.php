<?php
// The load of tests/cluster/drains.rs: examples/page_views.php with an SQLite file that all hosts share.

declare(strict_types=1);

require __DIR__ . '/children.php';
require __DIR__ . '/../../examples/page_views.php';

foreach (['posix', 'pdo', 'pdo_sqlite'] as $extension) {
    extension_loaded($extension) || dl($extension);
}

function database(string $directory): PDO
{
    $database = new class ("sqlite:$directory/views.db") extends PDO {
        /** Few random kills fall between a batch and its commit. */
        public bool $diesAtCommit = false;

        public function commit(): bool
        {
            $this->diesAtCommit && posix_kill(getmypid(), SIGKILL);
            return parent::commit();
        }
    };
    // Only processes die here, so the disk need not have the data.
    $database->exec('PRAGMA synchronous = OFF');
    return $database;
}

/** Counts until the file `stop` appears, and then writes its tally. New pages keep appearing, so both sides of a cut begin some. */
function count_views(string $directory, int $slowdown): void
{
    for ($tally = []; !file_exists("$directory/stop"); usleep(1000 * $slowdown)) {
        $page = mt_rand(0, 3) ? 'page' . mt_rand(1, 20) : 'news' . intdiv(hrtime(true), 200_000_000);
        mt_rand(0, 1) ? PageViews::count($page) : ephpm_kv_incr("views:$page");
        $tally[$page] = ($tally[$page] ?? 0) + 1;
    }
    file_put_contents("$directory/tally-" . getmypid(), json_encode($tally));
}

/** Starts a drainer and kills it, until the file `stop` appears. Each kill adds a byte to the file `kills`. */
function kill_drainers(string $directory, int $slowdown): void
{
    while (!file_exists("$directory/stop")) {
        [$here, $there] = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
        $pid = spawn(static function () use ($directory, $there): void {
            $views = new PageViews($database = database($directory));
            $database->diesAtCommit = mt_rand(0, 3) === 0;
            // On a busy machine, no drainer would otherwise live to the end of a batch.
            if (mt_rand(0, 3) === 0) {
                $views->drain();
            }
            for (fclose($there); ; usleep(200)) {
                $views->drain();
            }
        });
        fclose($there);
        // A kill before the drainer has its database would prove nothing.
        fread($here, 1);
        usleep(mt_rand(0, 40_000));
        posix_kill($pid, SIGKILL);
        pcntl_waitpid($pid, $status);
        file_put_contents("$directory/kills", '.', FILE_APPEND);
        // SQLite has no queue, so the drainers of other hosts need a gap.
        usleep(mt_rand(0, 40_000 * $slowdown));
    }
}

/** @return array<string, int> for each page that differs: the database's views minus the tallies */
function differences(string $directory): array
{
    $views = database($directory)->query('SELECT page, views FROM page_views')->fetchAll(PDO::FETCH_KEY_PAIR);
    foreach (glob("$directory/tally-*") as $file) {
        foreach (json_decode(file_get_contents($file), true) as $page => $count) {
            $views[$page] = ($views[$page] ?? 0) - $count;
        }
    }
    return array_filter($views);
}
