<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/** `make compat` accepts exactly the differences of its list. */
final class CompatListTest extends TestCase
{
    private const COMPARE = __DIR__ . '/../../tests/compat/compare.php';
    private const ENTRY = "== a.phpt in phpt\nwhy: a reason\n001+ pid <n>\n";

    /** @return array<string, array{string, ?string, string}> the list, the test's result, and the verdict */
    public static function runs(): array
    {
        $differs = '<failure>001+ pid 7</failure>';
        return [
            'as listed' => [self::ENTRY, $differs, '4 passed, 0 failed'],
            'not listed' => ['', $differs, 'not as listed.*3 passed, 1 failed'],
            'one more line' => [self::ENTRY, "<failure>001+ pid 7\n002- x</failure>", 'new:  002- x.* 1 failed'],
            'a maybe is absent' => [self::ENTRY . '<maybe>002- x', $differs, '4 passed, 0 failed'],
            'a maybe is there' => [self::ENTRY . '<maybe>2- x', "<failure>001+ pid 7\n2- x</failure>", ' 0 failed'],
            'no longer' => [self::ENTRY, '', 'does not differ.*3 passed, 1 failed'],
            'no reason' => [str_replace('why:', 'why: ?', self::ENTRY), $differs, 'has no reason.* 1 failed'],
            'skipped' => ['', '<skipped/>', 'new:  skipped.* 1 failed'],
            'no results' => ['', null, 'phpt.xml has no test'],
        ];
    }

    /** @dataProvider runs */
    public function testTheVerdict(string $list, ?string $result, string $verdict): void
    {
        mkdir($folder = sys_get_temp_dir() . '/ephpm-kv-test-' . bin2hex(random_bytes(6)));
        file_put_contents("$folder/list", $list);
        $suites = ['phpt' => $result, 'phpt-polyfill' => '', 'library' => '', 'library-polyfill' => ''];
        foreach (array_filter($suites, is_string(...)) as $suite => $xml) {
            file_put_contents("$folder/$suite.xml", "<testcase name='tests/a.phpt (A)'>$xml</testcase>");
        }
        $said = Process::php('-ddisplay_errors=1', self::COMPARE, "$folder/list", $folder);
        array_map(unlink(...), glob("$folder/*"));
        rmdir($folder);
        $this->assertMatchesRegularExpression("/$verdict/s", $said);
    }
}
