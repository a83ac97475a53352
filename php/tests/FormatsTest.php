<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Laravel\Store;
use Ephpm\Kv\SimpleCache;
use PHPUnit\Framework\TestCase;

/** igbinary and compression, between hosts that differ. The hosts run formats.php, and always load the module. */
final class FormatsTest extends TestCase
{
    private const ALL = 'hit hit hit hit';
    private const SCALARS = 'hit hit miss miss';

    private string $folder;
    private string $log = '';

    protected function setUp(): void
    {
        mkdir($this->folder = sys_get_temp_dir() . '/ephpm-kv-formats-' . bin2hex(random_bytes(5)));
    }

    protected function tearDown(): void
    {
        exec('rm -r ' . escapeshellarg($this->folder));
    }

    public function testEachFormatIsShorterAndIsReadWithOtherOptions(): void
    {
        $bytes = [];
        foreach (['php none', 'igbinary none', 'php zlib', 'igbinary zlib'] as $options) {
            $this->host('write', $options);
            $bytes[] = strlen(file_get_contents("$this->folder/values"));
            $others = $options === 'php none' ? 'igbinary zlib' : 'php none';
            $this->assertSame(array_fill(0, 6, self::ALL), array_values($this->host('read', $others)), $options);
        }
        $this->assertLessThan($bytes[0] / 3, max(array_slice($bytes, 1)));
        $this->assertSame('', $this->log);
    }

    public function testAHostWithoutIgbinaryMissesSaysSoAndWritesWhatAllRead(): void
    {
        $this->host('write', 'igbinary zlib');
        $read = array_unique($this->host('read', 'php none', hasIgbinary: false));
        $this->assertSame(['Laravel' => self::SCALARS, 'Symfony' => 'miss miss miss miss'], $read);
        $this->assertMatchesRegularExpression('~ephpm/kv: PHP lacks .* igbinary.*WordPress .*igbinary~s', $this->log);
        $this->host('write', 'igbinary zlib', hasIgbinary: false);
        $this->assertSame(['Laravel' => self::ALL], array_unique($this->host('read', 'igbinary zlib')));
    }

    /** @group history */
    public function testRelease030SharesTheDefaultFormatAndMissesTheOthers(): void
    {
        $root = escapeshellarg(__DIR__ . '/../..');
        exec("git -C $root archive 6119ed6 php | tar -x -C " . escapeshellarg($this->folder));
        $released = fn(string $verb): array => array_unique($this->host($verb, 'php none', "$this->folder/php"));
        $released('write');
        $this->assertSame(['Laravel' => self::ALL], array_unique($this->host('read', 'igbinary zlib')));
        $this->host('write', 'php none');
        $this->assertSame(['Laravel' => self::ALL], $released('read'));
        $this->host('write', 'igbinary zlib');
        $this->assertSame(['Laravel' => self::SCALARS, 'Symfony' => self::ALL], $released('read'));
    }

    public function testADamagedValueOrALostClassIsAMiss(): void
    {
        $object = "\0i" . igbinary_serialize(new \stdClass()) . ';';
        $damaged = ["\0i", "\0z;", "\0zjunk;", substr($object, 0, -4), str_replace('stdClass', 'LostType', $object)];
        foreach ($damaged as $stored) {
            ephpm_kv_set('damaged:0:k', $stored);
            $this->assertSame('none', (new SimpleCache('damaged:'))->get('k', 'none'));
        }
    }

    public function testRestrictedClassesHoldInEachFormat(): void
    {
        $value = (object) ['text' => str_repeat('x', 2000)];
        (new Store('classes:', serializer: 'igbinary'))->forever('binary', $value);
        (new Store('classes:', compression: 'zlib'))->forever('compressed', $value);
        $read = (new Store('classes:', false))->many(['binary', 'compressed']);
        $this->assertSame(['null', '__PHP_Incomplete_Class'], array_map(get_debug_type(...), array_values($read)));
    }

    /**
     * @testWith [{"serializer": "json"}, "not \"json\""]
     *           [{"compression": "zip"}, "not \"zip\""]
     *           [{"serializer": "igbinary", "classes": false}, "cache.serializable_classes"]
     */
    public function testWrongOptionsThrow(array $options, string $message): void
    {
        $this->expectExceptionMessage($message);
        new Store(...$options);
    }

    /** @return array<string, string> by cache */
    private function host(string $verb, string $options, ?string $library = null, bool $hasIgbinary = true): array
    {
        $extensions = [Process::module(), 'ctype', 'mbstring', ...$hasIgbinary ? ['igbinary'] : []];
        $lines = explode("\n", Process::php(...[
            '-n', '-dephpm_kv.socket=off', ...preg_filter('/^/', '-dextension=', $extensions),
            __DIR__ . '/formats.php', $library ?? __DIR__ . '/..', ...explode(' ', $options),
            "$this->folder/values", $verb,
        ]));
        $result = array_pop($lines);
        $this->log .= implode("\n", $lines);
        $this->assertJson($result, $this->log . $result);
        return json_decode($result, true);
    }
}
