<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Tools\ExportFormat;
use Ephpm\Kv\Tools\Record;
use Ephpm\Kv\Tools\RedisConnection;
use Ephpm\Kv\Tools\RedisKeys;
use Ephpm\Kv\Tools\RedisSource;
use Ephpm\Kv\Tools\Tally;
use PHPUnit\Framework\TestCase;
use Random\Engine\Mt19937;
use Random\Randomizer;

/** Seeded damage to the input of both parsers of `ephpm-kv import`. `EPHPM_KV_SEED` picks other damage. */
final class DamagedImportTest extends TestCase
{
    use Elapsed;

    private const PIECES = ['', "\n", "\r\n", '"', '-', '[', '*', '$', '9', '99999999999999999999', 'null', '\u0000'];

    public function testNoDamagedExportIsAccepted(): void
    {
        $records = [new Record('', 'counter', 'hits', '42', null), new Record("b\xff", 'cache', "\0", "é\n", 1 << 50)];
        $file = rtrim(implode([...ExportFormat::encode($records)]));
        $this->assertEquals($records, self::decoded($file));
        foreach (self::damaged($file) as $damaged) {
            // Line ends and the last line may have other blanks.
            if (self::decoded($damaged) !== null) {
                $this->assertSame(preg_replace('/\s/', '', $file), preg_replace('/\s/', '', $damaged));
            }
        }
    }

    public function testARightChecksumLetsOnlyValidRecordsPass(): void
    {
        $line = '{"namespace":"","kind":"keep","key":"k","value_base64":"AA==","expires":5}';
        $this->assertCount(1, self::decoded(self::sealed($line)));
        foreach (['""' => '"\u0000"', 'keep' => 'lock', '"k"' => '""', 'AA' => '?', ':5' => ':"5"'] as $old => $new) {
            $this->assertNull(self::decoded(self::sealed(str_replace($old, $new, $line))), $new);
        }
        foreach (self::damaged($line) as $damaged) {
            foreach (self::decoded(self::sealed($damaged)) ?? [] as $record) {
                $this->assertNull($record->fault(), $damaged);
            }
        }
    }

    public function testALongLineTakesOnlyAFewTimesItsLength(): void
    {
        $numbers = range(1, 200_000);
        foreach (['[' . str_repeat('1,', 1 << 20) . '1]', '{"k' . implode('":1,"k', $numbers) . '":1}'] as $line) {
            $file = self::sealed($line);
            memory_reset_peak_usage();
            $before = memory_get_usage();
            $this->assertNull(self::decoded($file));
            $this->assertLessThan(6 * strlen($line), memory_get_peak_usage() - $before);
        }
        $record = new Record('', 'cache', 'k', str_repeat('"\\', 1000), null);
        $this->assertEquals([$record], self::decoded(self::sealed(json_encode($record->fields()))));
    }

    public function testAClockThatIsBehindProlongsNoKey(): void
    {
        $created = Record::now() + 86_400_000;
        $line = json_encode((new Record('', 'cache', 'k', 'v', $created + 60_000))->fields());
        [$record] = self::decoded(self::sealed($line, $created));
        $this->assertLeftOf(60, ($record->expires - Record::now()) / 1000);
    }

    public function testDamagedRepliesOfRedisGiveRecordsOrAnError(): void
    {
        $replies = str_replace(' ', "\r\n", '*2 $1 0 *2 $1 a $1 b +string :2 +list -WRONGTYPE $2 42 :-1 ');
        $this->assertEquals([new Record('', 'counter', 'a', '42', null)], self::fetched($replies));
        foreach (self::damaged($replies) as $damaged) {
            $records = self::fetched($damaged);
            if (str_starts_with($replies, $damaged)) {
                $this->assertNull($records, $damaged);
            }
        }
    }

    /** @return iterable<string> every cut, and random edits */
    private static function damaged(string $whole): iterable
    {
        for ($length = 0; $length < strlen($whole); $length++) {
            yield substr($whole, 0, $length);
        }
        $random = new Randomizer(new Mt19937((int) getenv('EPHPM_KV_SEED')));
        $runs = getenv('EPHPM_KV_TEST_FULL') || getenv('EPHPM_KV_SEED') ? 3000 : 300;
        for ($run = 0; $run < $runs; $run++) {
            for ($text = $whole; $text === $whole || $random->getInt(0, 2) === 0;) {
                $piece = self::PIECES[$random->getInt(0, 2 * count(self::PIECES))] ?? $random->getBytes(1);
                $text = substr_replace($text, $piece, $random->getInt(0, strlen($text)), $random->getInt(0, 3));
            }
            yield $text;
        }
    }

    private static function sealed(string $line, int $created = 0): string
    {
        $text = json_encode(['format' => 'ephpm-kv export', 'version' => 1, 'created' => $created]) . "\n$line\n";
        return $text . json_encode(['sha256' => hash('sha256', $text)]);
    }

    /** @return ?list<Record> */
    private static function decoded(string $file): ?array
    {
        $stream = fopen('php://memory', 'r+');
        fwrite($stream, $file);
        rewind($stream);
        return self::unlessRefused(ExportFormat::decode($stream));
    }

    /** @return ?list<Record> */
    private static function fetched(string $replies): ?array
    {
        [$client, $server] = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
        fwrite($server, $replies);
        stream_socket_shutdown($server, STREAM_SHUT_WR);
        $source = new RedisSource(new RedisConnection($client), new RedisKeys([], ''), new Tally());
        return self::unlessRefused($source->records());
    }

    /** @return ?list<Record> null after the parser's own error. Any other error, or a warning, fails the test */
    private static function unlessRefused(\Generator $records): ?array
    {
        try {
            return iterator_to_array($records, false);
        } catch (\RuntimeException $error) {
            return $error::class === \RuntimeException::class ? null : throw $error;
        }
    }
}
