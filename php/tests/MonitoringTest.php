<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * The alerts and the dashboard, with promtool and with a Prometheus that scrapes three hosts.
 *
 * @group servers
 */
final class MonitoringTest extends TestCase
{
    private const EXAMPLES = __DIR__ . '/../../examples';
    private const ALERTS = self::EXAMPLES . '/monitoring/alerts.yml';
    private const CASES = self::EXAMPLES . '/monitoring/alerts.test.yml';
    private const DASHBOARD = self::EXAMPLES . '/monitoring/dashboard.json';
    /** What Grafana puts in place of its variables. */
    private const VARIABLES = ['$job' => 'ephpm_kv', '$instance' => '.*', '$__rate_interval' => '1m'];
    private const PAGE = 'ephpm_kv_count_lookups(3, 1); ephpm_kv_get("none"); ephpm_kv_incr("views:" . mt_rand());';

    private string $folder;
    /** @var resource|null */
    private $prometheus;
    private string $address;

    protected function setUp(): void
    {
        mkdir($this->folder = sys_get_temp_dir() . '/ephpm-kv-monitoring-' . bin2hex(random_bytes(6)));
    }

    protected function tearDown(): void
    {
        if ($this->prometheus !== null) {
            proc_terminate($this->prometheus, SIGKILL);
            proc_close($this->prometheus);
        }
        exec('rm -rf ' . escapeshellarg($this->folder));
    }

    public function testEachAlertFiresInItsCaseAndNotOtherwise(): void
    {
        preg_match_all('/alert: (\w+)/', file_get_contents(self::ALERTS), $alerts);
        preg_match_all('/name: (\w+)/', file_get_contents(self::CASES), $cases);
        preg_match_all('/`(EphpmKv\w+)`/', file_get_contents(self::EXAMPLES . '/../docs/METRICS.md'), $documented);
        $this->assertSame($alerts[1], $cases[1]);
        $this->assertEqualsCanonicalizing($alerts[1], array_unique($documented[1]));
        exec('promtool test rules ' . escapeshellarg(self::CASES) . ' 2>&1', $output, $status);
        $this->assertSame(0, $status, implode("\n", $output));
    }

    /** Grafana's window is four times a query's `interval`, which is 15 s unless it is set. */
    public function testEveryRateHasAValueWithOneScrapeAMinute(): void
    {
        $dashboard = json_decode(file_get_contents(self::DASHBOARD), true, flags: JSON_THROW_ON_ERROR);
        $checks = [];
        foreach (array_merge(...array_column($dashboard['panels'], 'targets')) as $target) {
            $window = preg_replace_callback('/\d+/', fn($it) => 4 * $it[0], $target['interval'] ?? '15s');
            preg_match_all('/\[(.+?)]/', str_replace('$__rate_interval', $window, $target['expr']), $ranges);
            foreach ($ranges[1] as $range) {
                $checks[$range] = [
                    'expr' => "count(rate(calls[$range]))",
                    'eval_time' => '10m30s',
                    'exp_samples' => [['labels' => '{}', 'value' => 1]],
                ];
            }
        }
        $this->assertNotEmpty($checks);
        file_put_contents("$this->folder/rates.yml", json_encode(['tests' => [[
            'interval' => '1m',
            'input_series' => [['series' => 'calls', 'values' => '0+60x20']],
            'promql_expr_test' => array_values($checks),
        ]]]));
        exec('promtool test rules ' . escapeshellarg("$this->folder/rates.yml") . ' 2>&1', $output, $status);
        $this->assertSame(0, $status, implode("\n", $output));
    }

    public function testEveryQueryFindsTheMetricsOfRealHosts(): void
    {
        $hosts = Server::threeHosts([
            'snapshot' => "$this->folder/snapshot",
            'snapshot_interval' => 1,
            'ephpm_ratelimit.limit' => 1_000_000,
        ]);
        $this->scrape($hosts);
        $await = fn(string $pattern, string $query) => Server::await($pattern, function () use ($hosts, $query) {
            array_map(fn(Server $host) => $host->run(self::PAGE), $hosts);
            return "$query = " . implode(' ', array_column(array_column($this->query($query), 'value'), 1));
        });
        $await('/= 3$/', 'count(rate(ephpm_kv_cache_hits_total[1m]) > 0)');

        $dashboard = json_decode(file_get_contents(self::DASHBOARD), true, flags: JSON_THROW_ON_ERROR);
        $panels = array_column(array_filter($dashboard['panels'], fn($it) => $it['type'] !== 'row'), null, 'title');
        $targets = array_merge(...array_column($panels, 'targets'));
        $this->assertCount(substr_count(file_get_contents(self::DASHBOARD), '"expr"'), $targets);
        foreach ($targets as ['expr' => $query, 'legendFormat' => $legend]) {
            $await('/=( [\d.e-]+)+$/', $query);
            preg_match_all('/{{(\w+)}}/', $legend, $labels);
            // Prometheus drops an empty label, such as the default namespace.
            $lacks = array_diff($labels[1], array_keys($this->found($query)[0]['metric']), ['namespace']);
            $this->assertSame([], $lacks, "the legend of $query");
        }
        $await('/= 3$/', $panels['Hosts up']['targets'][0]['expr']);
        $await('/= 75$/', "round(100 * ({$panels['Cache hit rate']['targets'][0]['expr']}))");
        foreach (['job' => 1, 'instance' => 3] as $name => $count) {
            $query = array_column($dashboard['templating']['list'], 'query', 'name')[$name];
            $await("/= $count$/", preg_replace('/^label_values\((.*), (\w+)\)$/', 'count(count by ($2) ($1))', $query));
        }

        Server::await('/^(?!.*"health":"unknown")/', fn(): string => json_encode($this->ask('rules')));
        $rules = $this->ask('rules')['groups'][0]['rules'];
        $this->assertSame(['ok'], array_unique(array_column($rules, 'health')));
        array_map($this->assertSelectorsMatch(...), array_column($rules, 'query'));
        array_map($this->assertSelectorsMatch(...), array_column($targets, 'expr'));

        $hosts[2]->kill();
        $down = fn(): string => json_encode($this->query('ALERTS{alertname="EphpmKvDown"}'));
        Server::await('/:' . parse_url($hosts[2]->url, PHP_URL_PORT) . '"/', $down);
    }

    /** An alert with a misspelled metric or label passes its made-up case, and never fires. */
    private function assertSelectorsMatch(string $query): void
    {
        preg_match_all('/\b(up|ephpm_\w+)\b(\{.*?})?/', $query, $selectors, PREG_SET_ORDER);
        $this->assertNotEmpty($selectors, $query);
        foreach ($selectors as [$selector, $metric]) {
            $this->found($selector);
            preg_match_all('/(\w+)[=!~]+"(.*?)"/', $selector, $matchers, PREG_SET_ORDER);
            foreach ($matchers as [, $label, $values]) {
                foreach (explode('|', $values) as $value) {
                    $this->found($metric . "{{$label}=~\"$value\"}");
                }
            }
        }
    }

    /** @param list<Server> $hosts */
    private function scrape(array $hosts): void
    {
        $page = str_replace("TOKEN = '';", "TOKEN = 'test';", file_get_contents(self::EXAMPLES . '/metrics.php'));
        array_map(fn(Server $it) => file_put_contents("$it->directory/metrics.php", $page), $hosts);
        file_put_contents("$this->folder/config", json_encode([
            'global' => ['scrape_interval' => '500ms', 'evaluation_interval' => '500ms'],
            'rule_files' => [self::ALERTS],
            'scrape_configs' => [[
                'job_name' => 'ephpm_kv',
                'metrics_path' => '/metrics.php',
                'authorization' => ['credentials' => 'test'],
                'static_configs' => [['targets' => str_replace('http://', '', array_column($hosts, 'url'))]],
            ]],
        ], JSON_UNESCAPED_SLASHES));
        [$this->address] = Server::freeAddresses(1);
        $this->prometheus = proc_open([
            'prometheus',
            "--config.file=$this->folder/config",
            "--storage.tsdb.path=$this->folder/data",
            "--web.listen-address=$this->address",
        ], [['null'], ['null'], ['file', "$this->folder/log", 'w']], $pipes);
        Server::await('/Server is ready/', fn(): string => file_get_contents("$this->folder/log"));
    }

    /** @return list<array{metric: array<string, string>, value: array{float, string}}> */
    private function query(string $query): array
    {
        return $this->ask('query?query=' . urlencode(strtr($query, self::VARIABLES)))['result'];
    }

    /** Waits for a result that is not empty. A scrape that times out hides its series until the next one. */
    private function found(string $query): array
    {
        Server::await('/ has [1-9]\d* series$/', function () use ($query, &$result): string {
            return "$query has " . count($result = $this->query($query)) . ' series';
        });
        return $result;
    }

    /** @return array<string, mixed> */
    private function ask(string $path): array
    {
        $context = stream_context_create(['http' => ['ignore_errors' => true]]);
        $reply = file_get_contents("http://$this->address/api/v1/$path", false, $context);
        return json_decode($reply, true)['data'] ?? $this->fail(urldecode($path) . ": $reply");
    }
}
