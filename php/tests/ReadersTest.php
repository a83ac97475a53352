<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/** @group servers */
final class ReadersTest extends TestCase
{
    /** The reader's process may be one of the others, and would wait for itself. */
    public function testAReaderWithoutACopyOfTheListJoinsItWhileAWriterWaits(): void
    {
        [$first, $second] = Server::freeAddresses(2);
        $common = ['join' => "$first,$second", 'join_wait_ms' => 0, 'replicas' => 0];
        $owner = new Server(['bind' => $first, 'node_id' => 'owner'] + $common);
        $other = new Server(['bind' => $second, 'node_id' => 'other'] + $common);
        Server::awaitReady($owner, $other);
        $find = 'return (string) array_search("owner", array_map(ephpm_kv_owner(...), range(0, 99)));';
        $key = Server::await('/\d/', fn(): string => $other->run($find));
        $prelude = 'require ' . var_export(__DIR__ . '/ours.php', true) . "; \$key = '$key';" . <<<'PHP'
            require 'Symfony/Component/Lock/autoload.php';
            $locks = new Symfony\Component\Lock\LockFactory(new Ephpm\Kv\Symfony\LockStore(''));
            $read = fn() => $locks->createLock($key, 300, false)->acquireRead();
            PHP;
        // So many readers make the list a large value.
        $this->assertTrue($owner->run($prelude . 'return min(array_map($read, range(1, 30)));'));
        $this->assertSame([[null], true], $other->run($prelude . <<<'PHP'
            ephpm_kv_set((new Ephpm\Kv\Turn($key, 'writer'))->key, 'a writer', 60);
            return [Ephpm\Kv\Calls::copies($key), $read()];
            PHP));
    }
}
