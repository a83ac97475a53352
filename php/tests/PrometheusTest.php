<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

final class PrometheusTest extends TestCase
{
    private Metrics $metrics;

    protected function setUp(): void
    {
        $this->metrics = new Metrics(uniqid('[sess]'));
    }

    public function testCountersKeepLargeIntegersAndSmallFractions(): void
    {
        foreach ([['a', 2 ** 60], ['a', 1], ['b', 0.1], ['b', 0.2], ['c', 3e-12], ['d', 0.9999999], ['d', 1e-7]] as [$page, $amount]) {
            $this->metrics->update('counter', $amount, ['page' => $page]);
        }
        $this->assertSame(
            ['counter page=a' => 2 ** 60 + 1, 'counter page=b' => 0.3, 'counter page=c' => 3e-12, 'counter page=d' => 1],
            $this->metrics->scrape(),
        );
    }

    public function testAGaugeCountsFromItsLastSet(): void
    {
        $this->assertSame(['gauge' => -0.25], $this->metrics->update('gauge', -0.25)->scrape());
        $this->assertSame(['gauge' => 8.5], $this->metrics->set(7)->update('gauge', 1.5)->scrape());
        foreach ([7, 1e-30, -1e300, INF, 1_700_000_000_000_001] as $value) {
            $this->assertSame(['gauge' => $value], $this->metrics->set($value)->scrape());
        }
        $this->assertNan($this->metrics->set(NAN)->scrape()['gauge']);
    }

    public function testAHistogramKeepsItsCountWhenItsBucketsChange(): void
    {
        array_map(fn(float $value) => $this->metrics->update('histogram', $value, buckets: [0.5, 2]), [-1, 0.5, 0.75, 9]);
        $this->assertSame([
            'histogram_bucket le=0.5' => 2, 'histogram_bucket le=1' => 3, 'histogram_bucket le=2' => 4, 'histogram_bucket le=+Inf' => 5,
            'histogram_count' => 5, 'histogram_sum' => 10.25,
        ], $this->metrics->update('histogram', 1, buckets: [1, 2.0, INF])->scrape());
    }

    public function testASummaryCoversItsWindow(): void
    {
        $this->metrics->update('summary', 99, quantiles: [0.5, 0.9], maxAgeSeconds: 0.01);
        usleep(50_000);
        $this->assertSame([], $this->metrics->scrape());
        array_map(fn(int $value) => $this->metrics->update('summary', $value, quantiles: [0.5, 0.9], maxAgeSeconds: 600), [4, 1, 3, 2]);
        $this->assertSame(
            ['summary quantile=0.5' => 2.0, 'summary quantile=0.9' => 4.0, 'summary_count' => 4, 'summary_sum' => 10.0],
            $this->metrics->scrape(),
        );
    }

    public function testADeployMayChangeLabelsAndHelp(): void
    {
        $this->metrics->update('counter', 1, ['a' => 200, 'b' => 'x'])->update('counter', 1, ['b' => 'x', 'a' => '200']);
        $this->metrics->update('counter', 1)->update('counter', 4, help: 'newer');
        $this->assertSame(['counter' => 5, 'counter a=200&b=x' => 2], $this->metrics->scrape());
        $this->assertSame('newer', $this->metrics->storage->collect()[0]->data['help']);
    }

    public function testKeysStayShortEnoughForIncrementsWithoutAWait(): void
    {
        $prefix = str_repeat('p:', 32);
        (new Metrics($prefix))->update('histogram', 1 / 3, ['url' => str_repeat('x', 5000)], buckets: [1]);
        $this->assertLessThanOrEqual(128, max(array_map(strlen(...), ephpm_kv_keys("$prefix*"))));
        $this->expectException(\InvalidArgumentException::class);
        new Metrics("$prefix:");
    }

    public function testAPrefixThatASearchWouldMaskThrows(): void
    {
        $this->expectExceptionMessage('looks like a session id');
        new Metrics('session-service-in-production:');
    }

    public function testCountingGoesOnAfterAWipeThatSparesOtherApplications(): void
    {
        [$outer, $inner] = [(new Metrics('wiped:'))->update('counter', 5), (new Metrics('wiped:not:'))->update('counter', 5)];
        (new Metrics('wiped:'))->storage->wipeStorage();
        $this->assertSame([[], ['counter' => 1], ['counter' => 5]], [$outer->scrape(), $outer->update('counter', 1)->scrape(), $inner->scrape()]);
    }

    /**
     * @testWith ["'counter', NAN", "not a number below", 1]
     *           ["'counter', PHP_INT_MAX", "ephpm_kv_incr_async()", 1]
     *           ["'counter', 1, ['a' => chr(255)]", "not UTF-8", 1]
     *           ["'gauge', 3, name: 'counter'", "two types", 3]
     */
    public function testABadUpdateIsLoggedAndSpoilsNoScrape(string $arguments, string $line, int $value): void
    {
        $module = extension_loaded('ephpm_kv') ? ['-dextension=' . Process::module(), '-dephpm_kv.socket=off'] : [];
        $code = 'echo json_encode((new ' . Metrics::class . "(''))->update('counter', 1)->update($arguments)->scrape());";
        $said = Process::php(...$module, ...['-r', "require '" . __DIR__ . "/autoload.php'; $code"]);
        $this->assertStringMatchesFormat("ephpm/kv: %S$line%S\n{\"counter\":$value}", $said);
    }
}
