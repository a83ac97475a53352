<?php

declare(strict_types=1);

namespace Bench\Sites;

use NetworkHost;

/** MariaDB on a host of its own, with its files in memory. Only the scenario's hosts can reach it. */
final class Database
{
    private const FOLDER = '/run/database';
    private const SOCKET = self::FOLDER . '/socket';

    public function __construct(public readonly NetworkHost $host)
    {
        mkdir(self::FOLDER);
        $host->start(
            '/usr/sbin/mariadbd',
            '--no-defaults',
            '--user=root',
            '--skip-grant-tables',
            '--skip-name-resolve',
            '--table-open-cache=100',
            '--innodb-log-file-size=8M',
            "--bind-address=$host->address",
            '--datadir=' . self::FOLDER,
            '--socket=' . self::SOCKET,
            '--log-error=' . self::FOLDER . '/log',
        );
        wait_for('MariaDB', static fn(): bool => file_exists(self::SOCKET));
    }

    /** Creates the site's tables and content, and returns its title. */
    public function install(Site $site): string
    {
        run('mariadb', '--no-defaults', '--socket=' . self::SOCKET, "--execute=CREATE DATABASE $site->name");
        $folder = "/run/$site->name";
        mkdir($folder);
        $site->configure($folder, Site::NO_STORE, $this->host->address, '');
        /** @var list<string> $php */
        $php = php(['extension' => extension_files(...Site::EXTENSIONS), 'memory_limit' => -1]);
        $environment = ['env', "SITE_FOLDER=$folder", "SITE_FRAMEWORK=$site->framework"];
        run(...$this->host->command(...$environment, ...$php, ...[__DIR__ . "/$site->name/install.php"]));
        return (string) file_get_contents("$folder/title");
    }
}
