<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/**
 * `examples/opcache_version.php` where a reset restarts PHP. `tests/fpm/examples.rs` runs it under php-fpm.
 *
 * @group servers
 */
final class CodeVersionTest extends TestCase
{
    /** One process plays three servers. Each letter is a request of that server; a capital letter is its restart. */
    private const SERVERS = <<<'PHP'
        if (!function_exists('gethostname')) {
            function gethostname() { return $GLOBALS['host']; }
            function frankenphp_handle_request() {}
            function opcache_reset() { return true; }
            function opcache_get_status() { return ['opcache_statistics' => ['start_time' => $GLOBALS['started'][gethostname()] ?? 0]]; }
        }
        require $argv[1];
        foreach (str_split($argv[2]) as $time => $step) {
            $host = strtolower($step);
            $host === $step || $started[$host] = $time;
            echo $step === '+' ? code_version_raise() : (code_version_follow() ? 'r' : '.');
        }
        PHP;

    public function testServersOfFrankenPhpRestartOneAfterTheOtherAndOnce(): void
    {
        $options = ['-n', '-dextension=' . Process::module(), '-dephpm_kv.socket=off', '-ddisable_functions=gethostname'];
        $said = Process::php(...$options, ...['-r', self::SERVERS, __DIR__ . '/../../examples/opcache_version.php', 'abc+abcaAbcBacCabc+cb']);
        $this->assertSame('...1r....r...r....2r.', $said);
    }
}
