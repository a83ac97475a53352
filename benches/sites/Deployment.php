<?php

declare(strict_types=1);

namespace Bench\Sites;

use RuntimeException;
use Side;

/** A site with one store. Each request goes to the next host. */
final class Deployment
{
    private readonly string $folder;
    private readonly string $cookies;
    private int $turn = 0;

    public function __construct(
        private Site $site,
        public readonly string $store,
        private Side $side,
        Database $database,
    ) {
        $this->folder = "/run/$site->name/$store";
        mkdir($this->folder);
        touch("$this->folder/log");
        $site->configure($this->folder, $store, $database->host->address, $side->query['redis'] ?? '');
        $this->cookies = $this->get('/sign-in')->cookies;
    }

    /** @throws RuntimeException if the status is not 200, or PHP logs a line */
    public function get(string $path, bool $isSignedIn = false): Response
    {
        $worker = $this->side->worker($this->turn++);
        $begun = (int) hrtime(true);
        $worker->send('', [], [
            'SCRIPT_FILENAME' => __DIR__ . "/{$this->site->name}/index.php",
            'SCRIPT_NAME' => '/index.php',
            'REQUEST_URI' => $path,
            'QUERY_STRING' => '',
            'SERVER_PROTOCOL' => 'HTTP/1.1',
            'REMOTE_ADDR' => '127.0.0.1',
            'SERVER_NAME' => 'localhost',
            'HTTP_HOST' => 'localhost',
            'HTTP_COOKIE' => $isSignedIn ? $this->cookies : '',
            'SITE_FOLDER' => $this->folder,
            'SITE_FRAMEWORK' => $this->site->framework,
        ]);
        $text = $worker->receiveText();
        $response = Response::parse($text, ((int) hrtime(true) - $begun) / 1e3);
        $log = (string) file_get_contents("$this->folder/log");
        if ($response === null || $log !== '') {
            $this->fail("$path failed: " . substr($log . $text, 0, 2_000));
        }
        return $response;
    }

    /** Empties the cache by the framework's own call. The given host serves the next request. */
    public function flush(int $nextHost): void
    {
        $this->get('/flush');
        $this->turn = $nextHost;
    }

    /** Waits until the store reports the same number of keys to each host. Our copies lag on a busy machine. */
    public function settledKeys(): int
    {
        return (int) wait_for('the same number of keys on each host', function (): int|false {
            $counts = array_map(intval(...), $this->side->onEachHost('keys'));
            return count(array_unique($counts)) === 1 ? $counts[0] : false;
        });
    }

    public function degradedAnswers(): int
    {
        return array_sum(array_map(intval(...), $this->side->onEachHost('degraded_answers')));
    }

    public function fail(string $reason): never
    {
        throw new RuntimeException("{$this->site->name} with \"$this->store\": $reason");
    }
}
