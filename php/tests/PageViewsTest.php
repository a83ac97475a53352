<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * examples/page_views.php with two drainers at once. tests/cluster/drains.rs kills them.
 *
 * @group servers
 */
final class PageViewsTest extends TestCase
{
    private string $folder;

    protected function setUp(): void
    {
        $this->folder = sys_get_temp_dir() . '/ephpm-kv-test-' . bin2hex(random_bytes(6));
        // MariaDB takes a folder for a database.
        mkdir("$this->folder/site", recursive: true);
    }

    protected function tearDown(): void
    {
        exec('rm -r ' . escapeshellarg($this->folder));
    }

    public function testSqlite(): void
    {
        $this->assertExactIn("sqlite:$this->folder/views.db");
    }

    public function testMariaDb(): void
    {
        $log = ['file', "$this->folder/log", 'a'];
        $server = proc_open([
            '/usr/sbin/mariadbd', '--no-defaults', '--user=' . posix_getpwuid(posix_geteuid())['name'], '--skip-networking',
            '--skip-grant-tables', '--debug-no-sync', '--innodb-log-file-size=4M', "--datadir=$this->folder", "--socket=$this->folder/socket",
        ], [['null'], $log, $log], $pipes);
        try {
            Server::await('/ready for connections/', static fn(): string => file_get_contents($log[1]));
            $this->assertExactIn("mysql:unix_socket=$this->folder/socket;dbname=site");
        } finally {
            proc_terminate($server, SIGKILL);
            proc_close($server);
        }
    }

    private function assertExactIn(string $dsn): void
    {
        $table = Process::php('-dextension=' . Process::module(), '-dephpm_kv.socket=off', __DIR__ . '/page_views.php', $dsn);
        $this->assertSame("/A=100 /a=200 /it's=100 007=100 7=100 ", $table);
    }
}
