<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/** What `ephpm-kv` and the status page say about the memory of a server. */
final class MemoryReportTest extends TestCase
{
    private const PAGES = 'for ($i = 0; $i < 6000; $i++) ephpm_kv_set("page:$i", str_repeat("x", 4000));';

    public function testAFullCacheIsNoTrouble(): void
    {
        [$memory, $json, $status, $page] = $this->reportsAfter(self::PAGES . 'ephpm_kv_incr("hits");');
        $this->assertGreaterThan(0.8 * $json['total'], $json['used']);
        $this->assertSame([[], 1], [$json['troubles'], $json['kinds']['counters']['entries']]);
        $this->assertStringContainsString('no trouble', $memory);
        $this->assertMatchesRegularExpression('/^KIND +BYTES +ENTRIES +EVICTIONS +REFUSALS\ncache +[\d.]+ MiB +\d+ +[1-9]\d* +0$/m', $memory);
        $this->assertStringNotContainsString('trouble', $status);
        $this->assertStringContainsString('There is no trouble.', $page);
        $this->assertSame([8, 0], [substr_count($page, 'data-label="Evicted"'), substr_count($page, 'class="bad">Memory')]);
    }

    /** @dataProvider troubles */
    public function testATroubleNamesItsKindAndWhatToSet(string $code, string ...$patterns): void
    {
        [$memory, $json, $status, $page] = $this->reportsAfter('$long = str_repeat("k", 900);' . $code);
        foreach ([$memory, implode("\n", $json['troubles']), $status, $page] as $report) {
            $this->assertStringNotContainsString('no trouble', $report);
            foreach ($patterns as $pattern) {
                $this->assertMatchesRegularExpression("/$pattern/", $report);
            }
        }
    }

    public static function troubles(): array
    {
        $each = 'for ($i = 0; $i < 12000; $i++)';
        return [
            'counters' => [
                "$each @ephpm_kv_incr(\$long . \$i);",
                'counters: [\d,]+ writes refused. Raise ephpm_kv.memory, or give counters shorter TTLs', 'counters and locks: \d+% of the memory',
            ],
            'integers' => ["$each ephpm_kv_set(\$long . \$i, '1');", 'integers: [\d,]+ keys evicted. Raise ephpm_kv.memory'],
            'limits' => ["$each ephpm_ratelimit(\$long . \$i, 5, 600);", 'limits: [\d,]+ keys evicted. Raise ephpm_kv.memory'],
            'sessions' => [
                "$each foreach ([1, 2, 3] as \$visit) ephpm_kv_set('session:{' . \$i . '}', \$long . \$visit, 600);",
                '\bsessions: [\d,]+ keys evicted. Raise ephpm_kv.memory, or lower session.gc_maxlifetime',
            ],
        ];
    }

    /** @return array{string, array<string, mixed>, string, string} `memory`, `memory --json`, `status` and the page */
    private function reportsAfter(string $code): array
    {
        $page = file_get_contents(__DIR__ . '/../../examples/status.php');
        $page = strtr($page, ['ADDRESSES = [];' => "ADDRESSES = ['127.0.0.1'];", 'declare(strict_types=1);' => "declare(strict_types=1); $code"]);
        file_put_contents($file = tempnam(sys_get_temp_dir(), 'status'), $page);
        $php = ['-n', '-dextension=' . Process::module(), '-dephpm_kv.memory=8M', '-dephpm_kv.snapshot=off', '-dephpm_kv.socket=@' . uniqid('report')];
        $server = proc_open([PHP_BINARY, ...$php, '-S', '127.0.0.1:0', $file], [['null'], ['null'], ['pipe', 'w']], $pipes);
        try {
            do {
                $this->assertIsString($line = fgets($pipes[2]), 'the server has not started');
            } while (!preg_match('~http://[\d.:]+~', $line, $url));
            $page = file_get_contents($url[0]);
            $ask = static fn(string ...$words): string => Process::php(...$php, ...[__DIR__ . '/../bin/ephpm-kv', ...$words]);
            $this->assertJson($json = $ask('memory', '--json'), $json);
            return [$ask('memory'), json_decode($json, true), $ask('status'), $page];
        } finally {
            proc_terminate($server);
            proc_close($server);
            unlink($file);
        }
    }
}
