<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * A PHP that has the library, and lacks the extension.
 *
 * @group servers
 */
final class MissingExtensionTest extends TestCase
{
    private const LINE = 'lacks the extension ephpm_kv';
    private const COUNT = 'ephpm_kv_incr("n"); echo ephpm_kv_incr("n");';

    private string $folder;

    protected function setUp(): void
    {
        mkdir($this->folder = sys_get_temp_dir() . '/ephpm-kv-test-' . bin2hex(random_bytes(6)));
        touch("$this->folder/log");
    }

    protected function tearDown(): void
    {
        exec('rm -r ' . escapeshellarg($this->folder));
    }

    /** @return array<string, array{int, string, 2?: list<string>, 3?: array<string, string>}> */
    public static function pages(): array
    {
        return [
            'a page that counts' => [1, self::COUNT],
            'a page without a call' => [0, 'echo 2;'],
            'the middleware' => [1, 'ephpm_ratelimit_request([]); echo 2;'],
            'a limit in php.ini' => [1, 'echo 2;', ['-dephpm_ratelimit.limit=5']],
            'on purpose' => [0, self::COUNT, [], ['EPHPM_KV_POLYFILL' => '1']],
            'not on purpose' => [1, self::COUNT, [], ['EPHPM_KV_POLYFILL' => '0']],
            'on purpose, by .env' => [0, '$_ENV["EPHPM_KV_POLYFILL"] = "true";' . self::COUNT],
            'switched off' => [0, 'ephpm_kv_get("n"); echo 2;', ['-dephpm_kv.enabled=0']],
            'a shared host' => [0, self::COUNT, ['-ddisable_functions=error_log']],
        ];
    }

    /** @dataProvider pages */
    public function testAWebServerLogsItAndServesThePage(
        int $lines,
        string $code,
        array $options = [],
        array $environment = [],
    ): void {
        $output = ['file', "$this->folder/output", 'a'];
        $command = $this->php([...$options, '-S', '127.0.0.1:0'], $code);
        $server = proc_open($command, [['null'], $output, $output], $pipes, null, $environment + ['APP_ENV' => 'dev']);
        try {
            $address = '~(http://[\d.:]+)\)~';
            preg_match($address, Server::await($address, fn(): string => file_get_contents($output[1])), $found);
            $this->assertSame('2', file_get_contents($found[1]));
            $this->assertSame($lines, substr_count(file_get_contents("$this->folder/log"), self::LINE));
        } finally {
            proc_terminate($server, 9);
            proc_close($server);
        }
    }

    /** @return array<string, array{int, array<string, string>, 2?: list<string>}> */
    public static function scripts(): array
    {
        return [
            'a test suite' => [0, ['APP_ENV' => 'testing']],
            'a queue worker' => [1, ['APP_ENV' => 'production']],
            'a script on a host of a cluster' => [1, ['APP_ENV' => 'dev'], ['-dephpm_kv.join=127.0.0.1:1']],
            'RoadRunner' => [1, ['RR_MODE' => 'http']],
            'Octane' => [1, ['LARAVEL_OCTANE' => '1']],
        ];
    }

    /** @dataProvider scripts */
    public function testAScriptLogsItIfItMustShareKeys(int $lines, array $environment, array $options = []): void
    {
        $streams = [['null'], ['pipe', 'w'], ['redirect', 1]];
        $script = proc_open($this->php($options, self::COUNT), $streams, $pipes, null, $environment);
        $this->assertSame('2', stream_get_contents($pipes[1]));
        $this->assertSame(0, proc_close($script));
        $this->assertSame($lines, substr_count(file_get_contents("$this->folder/log"), self::LINE));
    }

    public function testTheGuardOfTheManualStopsAPhpWithoutTheExtension(): void
    {
        $manual = file_get_contents(__DIR__ . '/../../docs/INSTALL.md');
        $this->assertSame(1, preg_match_all('/`("require": \{ "ext-.*?)` and `("config".*?)`/', $manual, $guard));
        file_put_contents("$this->folder/composer.json", '{' . $guard[1][0] . ',' . $guard[2][0] . '}');
        $composer = 'cd ' . escapeshellarg($this->folder)
            . ' && COMPOSER_HOME=home COMPOSER_DISABLE_NETWORK=1 composer --no-interaction dump-autoload 2>&1';
        $start = ['-n', '-r', "require '$this->folder/vendor/autoload.php'; echo 'started';"];

        $said = (string) shell_exec($composer);
        $this->assertSame('started', Process::php('-dextension=' . Process::module(), ...$start), $said);
        $this->assertMatchesRegularExpression('/Fatal error.*extensions.*ephpm_kv/', Process::php(...$start));

        shell_exec("$composer --ignore-platform-req=ext-ephpm_kv");
        $this->assertSame('started', Process::php(...$start));
    }

    /**
     * @param list<string> $options
     * @return list<string> the command that runs the code with the library
     */
    private function php(array $options, string $code): array
    {
        $file = "$this->folder/index.php";
        file_put_contents($file, '<?php require ' . var_export(__DIR__ . '/ours.php', true) . "; $code");
        return [PHP_BINARY, '-n', '-ddisplay_errors=1', "-derror_log=$this->folder/log", ...$options, $file];
    }
}
