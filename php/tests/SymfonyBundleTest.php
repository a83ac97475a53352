<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tests;

use PHPUnit\Framework\TestCase;

final class SymfonyBundleTest extends TestCase
{
    /** What `symfony.php` prints without any configuration. */
    private const ONE_LINE = [
        'works' => true,
        'cache' => 'plain',
        'lock' => 'symfony',
        'semaphore' => 'symfony',
        'limit' => 'symfony',
        'limit is locked' => true,
        'session' => 'plain',
        'file' => null,
        'database' => null,
    ];

    /** @dataProvider applications */
    public function testEachPartIsInTheRightStore(array $options, array $differences): void
    {
        $printed = self::boot($options);
        $this->assertSame([...self::ONE_LINE, ...$differences], json_decode($printed, true), $printed);
    }

    public static function applications(): iterable
    {
        if (!extension_loaded('ephpm_kv')) {
            yield 'the polyfill leaves sessions in files' => [[], ['session' => null, 'file' => 'plain']];
            return;
        }
        $database = ['session' => ['handler_id' => 'database']];
        $files = ['session' => ['handler_id' => 'session.handler.native_file', 'save_path' => '%kernel.project_dir%']];
        yield 'one line' => [[], []];
        yield "Symfony's recipes, with encryption" => [
            ['framework' => ['lock' => '%env(DSN)%'] + $files, 'env' => ['DSN' => 'flock'], 'encrypts' => true],
            ['cache' => 'encrypted', 'session' => 'encrypted'],
        ];
        yield 'a default lock of several stores' => [['framework' => ['lock' => ['flock', 'in-memory']]], []];
        yield 'a named lock beside the default one stays' => [
            ['framework' => ['lock' => ['default' => 'flock', 'a' => 'flock']], 'lock' => 'lock.a.factory'],
            ['lock' => null],
        ];
        yield 'named stores stay' => [
            [
                'framework' => ['cache' => ['app' => 'cache.adapter.array'], 'lock' => ['a' => 'flock']] + $database,
                'lock' => 'lock.a.factory',
            ],
            ['limit is locked' => false, 'database' => 'plain']
                + array_fill_keys(['cache', 'lock', 'limit', 'session'], null),
        ];
        yield 'ours by name' => [
            [
                'framework' => ['lock' => ['a' => 'ephpm-kv://'], 'cache' => ['app' => 'cache.adapter.ephpm_kv_keep']]
                    + $database,
                'ephpm_kv' => ['prefix' => 'shop:', 'session' => 'ephpm_kv', 'ends_with_process' => true],
                'lock' => 'lock.a.factory',
            ],
            array_fill_keys(['lock', 'semaphore', 'limit'], 'shop'),
        ];
        yield 'a pair with the handler of php.ini' => [
            ['ephpm_kv' => ['session' => 'old+ephpm_kv']],
            ['file' => 'plain'],
        ];
        yield 'an encrypted pair with a database' => [
            ['framework' => $database, 'ephpm_kv' => ['session' => 'ephpm_kv+old'], 'encrypts' => true],
            array_fill_keys(['cache', 'session', 'database'], 'encrypted'),
        ];
    }

    public function testStoresThatCannotBeUsedAreRefused(): void
    {
        [$stores, $refusal] = extension_loaded('ephpm_kv')
            ? ['redis', 'must be one of old, old+ephpm_kv, ephpm_kv+old, ephpm_kv, not "redis"']
            : ['ephpm_kv', 'needs session.save_handler=ephpm_kv'];
        $this->assertStringContainsString($refusal, self::boot(['ephpm_kv' => ['session' => $stores]]));
    }

    private static function boot(array $options): string
    {
        $module = ['-dextension=' . Process::module(), '-dephpm_kv.socket=off', '-dephpm_kv.snapshot=off'];
        $script = ['-dsession.save_handler=files', __DIR__ . '/symfony.php', json_encode($options)];
        return Process::php(...(extension_loaded('ephpm_kv') ? $module : []), ...$script);
    }
}
