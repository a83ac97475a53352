<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * What `ephpm-kv` and the status page say about the memory of a server.
 *
 * @group servers
 */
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
        $this->assertStringContainsString('no trouble found', $status);
        $this->assertStringContainsString('Memory causes no trouble.', $page);
        $this->assertStringContainsString('No trouble found', $page);
        $this->assertSame([10, 0], [substr_count($page, 'data-label="Evicted"'), substr_count($page, 'What to do')]);
    }

    /** @dataProvider troubles */
    public function testATroubleNamesItsKindAndWhatToSet(string $code, string ...$patterns): void
    {
        [$memory, $json, $status, $page] = $this->reportsAfter('$long = str_repeat("k", 900);' . $code);
        foreach ([$memory, json_encode($json['troubles']), $status, strstr($page, '<h2>Hosts', true)] as $report) {
            $this->assertStringNotContainsStringIgnoringCase('no trouble', $report);
            foreach ($patterns as $pattern) {
                $this->assertMatchesRegularExpression("/$pattern/s", $report);
            }
        }
    }

    public static function troubles(): array
    {
        $each = 'for ($i = 0; $i < 12000; $i++)';
        return [
            'counters' => [
                "$each @ephpm_kv_incr(\$long . \$i);",
                'refused [\d,]+ writes of counters.*Raise ephpm_kv.memory, or give counters shorter TTLs', 'Counters and locks take \d+% of the memory',
            ],
            'integers' => ["$each ephpm_kv_set(\$long . \$i, '1');", 'evicted [\d,]+ integers.*Raise ephpm_kv.memory'],
            'limits' => ["$each ephpm_ratelimit(\$long . \$i, 5, 600);", 'evicted [\d,]+ limits.*Raise ephpm_kv.memory'],
            'sessions' => [
                "$each foreach ([1, 2, 3] as \$visit) ephpm_kv_set('session:{' . \$i . '}', \$long . \$visit, 600);",
                'evicted [\d,]+ sessions.*logged out.*Raise ephpm_kv.memory, or lower session.gc_maxlifetime',
            ],
        ];
    }

    /** @return array{string, array<string, mixed>, string, string} `memory`, `memory --json`, `status` and the page */
    private function reportsAfter(string $code): array
    {
        $server = new Server();
        $server->run($code);
        $this->assertJson($json = $server->command('memory', '--json')[1], $json);
        return [$server->command('memory')[1], json_decode($json, true), $server->command('status')[1], $server->page()];
    }
}
