<?php

declare(strict_types=1);

namespace Bench\Sites;

final class Laravel extends Site
{
    /** Laravel's own providers, of which most load only on demand. */
    private const COMPONENTS = [
        'Auth', 'Bus', 'Cache', 'Cookie', 'Database', 'Encryption', 'Filesystem', 'Mail', 'Pagination', 'Pipeline',
        'Queue', 'Redis', 'Session', 'Translation', 'Validation', 'View',
    ];

    public function __construct()
    {
        $named = self::namedFile('EPHPM_KV_LARAVEL', 'vendor/autoload.php');
        parent::__construct('laravel', $named ?? '/usr/share/php/Illuminate/autoload.php');
    }

    public function stores(): array
    {
        return [OURS, self::REDIS, REDIS_TUNED];
    }

    public function pages(): array
    {
        return [
            'shop page' => ['path' => '/shop', 'isSignedIn' => true, 'shows' => 'Product 120'],
            'API call' => ['path' => '/api/categories/3', 'isSignedIn' => false, 'shows' => 'Product 36'],
        ];
    }

    /** Writes the file that `artisan config:cache` would write. */
    public function configure(string $folder, string $store, string $database, string $redis): void
    {
        $driver = $store === OURS ? 'ephpm_kv' : 'redis';
        $isTuned = $store === REDIS_TUNED;
        $mysql = ['driver' => 'mysql', 'host' => $database, 'database' => $this->name, 'username' => 'root'];
        $config = [
            'app' => [
                'env' => 'production',
                'key' => bin2hex(random_bytes(16)),
                'cipher' => 'AES-256-CBC',
                'locale' => 'en',
                'providers' => [...self::providers(), ...$store === OURS ? ['Ephpm\Kv\Laravel\Provider'] : []],
            ],
            'auth' => [
                'defaults' => ['guard' => 'web'],
                'guards' => ['web' => ['driver' => 'session', 'provider' => 'users']],
                'providers' => ['users' => ['driver' => 'eloquent', 'model' => 'Illuminate\Foundation\Auth\User']],
            ],
            'cache' => [
                'default' => $driver,
                'prefix' => 'shop-cache-',
                'stores' => ['redis' => ['driver' => 'redis', 'connection' => 'cache', 'lock_connection' => 'default']],
            ],
            'database' => [
                'default' => 'mysql',
                'connections' => ['mysql' => $mysql],
                'redis' => self::connections($redis, $isTuned),
            ],
            'logging' => ['default' => 'php', 'channels' => ['php' => ['driver' => 'errorlog']]],
            'session' => [
                'driver' => 'timed',
                'cookie' => 'shop-session',
                'lifetime' => 120,
                'expire_on_close' => false,
                'lottery' => [2, 100],
                'path' => '/',
                'domain' => null,
                'secure' => false,
            ],
            'timed' => [
                'session' => $driver,
                'throttle' => 'Illuminate\Routing\Middleware\ThrottleRequests' . ($isTuned ? 'WithRedis' : ''),
            ],
            'view' => ['paths' => [__DIR__ . '/laravel/views'], 'compiled' => $folder],
        ];
        mkdir("$folder/bootstrap/cache", recursive: true);
        file_put_contents("$folder/bootstrap/cache/config.php", '<?php return ' . var_export($config, true) . ';');
    }

    /** @return list<string> */
    private static function providers(): array
    {
        return [
            ...array_map(static fn(string $it): string => "Illuminate\\$it\\{$it}ServiceProvider", self::COMPONENTS),
            'Illuminate\Hashing\HashServiceProvider',
            'Illuminate\Foundation\Providers\FoundationServiceProvider',
        ];
    }

    /**
     * The two connections of a new application. Both set-ups share a server, so each cache has a database of its own.
     *
     * @return array<string, mixed>
     */
    private static function connections(string $redis, bool $isTuned): array
    {
        $server = ['host' => $redis, 'port' => 6379, 'persistent' => $isTuned];
        return [
            'client' => 'phpredis',
            'default' => $server + ['database' => $isTuned ? 2 : 0],
            'cache' => $server + ['database' => $isTuned ? 3 : 1],
        ];
    }
}
