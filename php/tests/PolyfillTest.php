<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use Ephpm\Kv\Polyfill\Host;
use PHPUnit\Framework\TestCase;

/** The polyfill and the extension, each in a PHP of its own. */
final class PolyfillTest extends TestCase
{
    private const POLYFILL = ['-d', 'auto_prepend_file=' . __DIR__ . '/polyfill.php'];

    /** @group servers */
    public function testRandomCallsGetTheSameAnswers(): void
    {
        $seed = getenv('EPHPM_KV_SEED') ?: (string)random_int(1, 1_000_000);
        $count = getenv('EPHPM_KV_TEST_FULL') || getenv('EPHPM_KV_SEED') ? 8000 : 2000;
        $calls = [__DIR__ . '/calls.php', $seed, (string)$count];
        $expected = explode("\n", Process::php('-n', '-dextension=' . Process::module(), ...$calls));
        $given = explode("\n", Process::php('-n', ...self::POLYFILL, ...$calls));
        $this->assertCount($count + 1, $expected);
        foreach ($expected as $number => $line) {
            [$answer, $times] = json_decode($line, true) ?? [null, []];
            [$ours, $oursTimes] = json_decode($given[$number] ?? '', true) ?? [null, []];
            $this->assertSame($answer, $ours, "EPHPM_KV_SEED=$seed, call $number");
            // Seconds. The shortest that means anything is 600.
            $this->assertEqualsWithDelta($times, $oursTimes, 60, "EPHPM_KV_SEED=$seed, call $number: $answer");
        }
    }

    public function testTheMetricsAreTheSame(): void
    {
        $metrics = Process::php('-n', '-dextension=' . Process::module(), '-r', 'echo ephpm_kv_metrics();');
        $metrics = preg_replace('/^(ephpm_kv_memory_total_bytes) [1-9]\d*$/m', '$1 0', $metrics);
        $this->assertStringEqualsFile(__DIR__ . '/../src/Polyfill/metrics.txt', $metrics, 'the file is what the extension prints');
    }

    public function testItSaysThatItCountsAlone(): void
    {
        $this->assertStringContainsString('this process counts alone', Host::here()->info()['reason']);
    }
}
