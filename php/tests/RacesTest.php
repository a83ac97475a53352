<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * Simultaneous calls on the hosts of a real cluster, which always needs the module. The races are in races.php.
 *
 * @group servers
 */
final class RacesTest extends TestCase
{
    private const HOSTS = 4;

    /** @var list<array<string, list<mixed>>> by host, race and round */
    private static array $results;

    public static function setUpBeforeClass(): void
    {
        $addresses = array_map(self::freeAddress(...), range(1, self::HOSTS));
        $all = ['join' => implode(',', $addresses), 'cluster_id' => uniqid(), 'timeout_ms' => 30_000, 'socket' => 'off', 'snapshot' => 'off'];
        [$hosts, $pipes, $log] = [[], [], tmpfile()];
        foreach ($addresses as $host => $address) {
            $command = [PHP_BINARY, '-dextension=' . Process::module(), '-ddisplay_errors=1'];
            foreach ($all + ['bind' => $address, 'role' => 'member', 'memory' => '8M', 'leave_timeout_ms' => 0] as $name => $value) {
                $command[] = "-dephpm_kv.$name=$value";
            }
            $hosts[] = proc_open([...$command, __DIR__ . '/races.php', $host, self::HOSTS], [['pipe', 'r'], ['pipe', 'w'], $log], $pipes[$host]);
        }
        $said = array_map(static fn(array $pipe): string => (string)fgets($pipe[1]), $pipes);
        array_map(static fn(array $pipe): bool => fclose($pipe[0]), $pipes);
        $rest = implode('', array_map(static fn(array $pipe): string => stream_get_contents($pipe[1]), $pipes));
        array_map(proc_close(...), $hosts);
        rewind($log);
        foreach ($said as $line) {
            self::assertJson($line, $line . $rest . stream_get_contents($log));
        }
        self::$results = array_map(static fn(string $line): array => json_decode($line, true), $said);
    }

    /**
     * @testWith ["attempt"]
     *           ["Throttle after"]
     *           ["throttle after"]
     *           ["throttle"]
     *           ["Symfony"]
     *           ["weights"]
     */
    public function testALimitOfTwoLetsTwoPass(string $race): void
    {
        foreach (self::rounds($race) as $passed) {
            $this->assertSame(2, array_sum($passed));
        }
    }

    public function testEitherTheWriterOrAllReadersGetALock(): void
    {
        foreach (self::rounds('readers') as $got) {
            $this->assertContains($got, [[true, false, false, false], [false, true, true, true]]);
        }
    }

    public function testARefusedAttemptIsNotCounted(): void
    {
        foreach (self::rounds('attempts counted') as $counts) {
            $this->assertSame([2, 2, 2, 2], $counts);
        }
    }

    public function testFourRefundsGiveTwoHitsBack(): void
    {
        foreach (self::rounds('decrement') as $results) {
            $this->assertSame(array_fill(0, self::HOSTS, [true, null, 0]), $results);
        }
    }

    public function testFractionsAddUpAndKeepTheExpiry(): void
    {
        foreach (self::rounds('increment') as $results) {
            $this->assertCount(self::HOSTS, array_unique(array_filter(array_column($results, 0))));
            $this->assertSame(['13', '13', '13', '13'], array_column($results, 2));
            $this->assertEqualsWithDelta([600, 600, 600, 600], array_column($results, 3), 30);
        }
    }

    public function testTheFirstUsersOfATagShareIt(): void
    {
        foreach (self::rounds('tagged increment') as $sums) {
            $this->assertEqualsCanonicalizing([0.5, 1, 1.5, 2], $sums);
        }
    }

    /**
     * @testWith ["pull"]
     *           ["tagged pull"]
     */
    public function testOneCallerPullsAValue(string $race): void
    {
        foreach (self::rounds($race) as $pulled) {
            $this->assertSame(1, array_sum($pulled));
        }
    }

    /** @return list<list<mixed>> by round and host */
    private static function rounds(string $race): array
    {
        return array_map(null, ...array_column(self::$results, $race));
    }

    /** Its port is free for TCP and UDP, and below those of outgoing connections. Each host has a range of its own. */
    private static function freeAddress(int $host): string
    {
        do {
            $address = '127.0.0.1:' . (10_000 + 1000 * $host + random_int(0, 999));
        } while (!@stream_socket_server("tcp://$address") || !@stream_socket_server("udp://$address", flags: STREAM_SERVER_BIND));
        return $address;
    }
}
