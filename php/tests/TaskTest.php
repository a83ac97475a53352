<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

/** The library in a process that serves many requests. */
final class TaskTest extends TestCase
{
    /** The scripts imitate servers, where the polyfill would log. */
    protected function setUp(): void
    {
        putenv('EPHPM_KV_POLYFILL=1');
    }

    protected function tearDown(): void
    {
        putenv('EPHPM_KV_POLYFILL');
    }

    /**
     * @testWith ["swoole"]
     *           ["revolt"]
     */
    public function testAWaitLetsTheOtherTasksRun(string $loop): void
    {
        $module = extension_loaded('ephpm_kv') ? ['-dextension=' . Process::module(), '-dephpm_kv.socket=off'] : [];
        $said = Process::php(...$module, ...[__DIR__ . '/tasks.php', $loop]);
        $this->assertSame([
            'Symfony lock' => 'begin end begin end begin end',
            'Laravel lock' => 'begin end begin end begin end',
            'readers first' => 'begin begin end end begin end',
            'writer first' => 'begin end begin end',
            'funnel' => 'begin end begin end begin end',
            'Laravel timeout' => 'true timeout',
            'remember' => 'begin end 7 7 7',
            'Laravel remember' => 'begin end 7 7 7',
            'recursion' => '7',
            'Symfony release' => 'takeover released',
            'Laravel release' => 'takeover released',
            'reservation' => 'takeover reserved',
            'destructor' => 'goes on',
            'session' => 'false',
        ], json_decode($said, true), $said);
    }

    /**
     * @testWith ["putenv('LARAVEL_OCTANE=1');", 0]
     *           ["putenv('RR_MODE=http');", 0]
     *           ["putenv('RR_MODE=jobs');", 2]
     *           ["$_ENV['APP_RUNNING_IN_CONSOLE'] = false;", 0]
     *           ["eval('namespace Workerman; class Worker {}');", 0]
     *           ["eval('namespace Swoole; class Coroutine { static function getCid() { return 1; } }');", 0]
     *           ["eval('namespace Swoole; class Coroutine { static function getCid() { return -1; } }');", 2]
     */
    public function testOnlyACommandWaitsForANewLock(string $setUp, int $seconds): void
    {
        $said = Process::php('-r', "$setUp require '" . __DIR__ . "/takeover.php';");
        ['get' => $get, 'add' => $add] = json_decode($said, true);
        $this->assertSame(array_fill(0, 2, [$seconds > 0, $seconds]), [$get, $add], $said);
    }
}
