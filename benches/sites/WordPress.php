<?php

declare(strict_types=1);

namespace Bench\Sites;

use RuntimeException;

final class WordPress extends Site
{
    /** The parameters of wp_cache_get(). No other function of the cache takes a reference. */
    private const GET = '$key, $group = "", $force = false, &$found = null';

    public readonly ?string $redisDropIn;

    public function __construct()
    {
        $named = self::namedFile('EPHPM_KV_WORDPRESS', 'wp-settings.php');
        parent::__construct('wordpress', $named ?? '/usr/share/wordpress/wp-settings.php');
        $this->redisDropIn = self::namedFile('EPHPM_KV_REDIS_CACHE', 'includes/object-cache.php');
    }

    public function stores(): array
    {
        return $this->redisDropIn === null ? [OURS, self::NO_STORE] : [OURS, self::REDIS, self::NO_STORE];
    }

    public function pages(): array
    {
        return [
            'front page' => ['path' => '/', 'isSignedIn' => false, 'shows' => 'Article 21'],
            'post, signed in' => ['path' => '/article-15/', 'isSignedIn' => true, 'shows' => 'Logged in as'],
        ];
    }

    public function configure(string $folder, string $store, string $database, string $redis): void
    {
        symlink(dirname($this->framework) . '/wp-content/themes', "$folder/themes");
        file_put_contents("$folder/hosts.php", "<?php const DB_HOST = '$database', WP_REDIS_HOST = '$redis';");
        if ($store !== self::NO_STORE) {
            $dropIn = $store === OURS ? __DIR__ . '/../../php/wordpress/object-cache.php' : $this->redisDropIn;
            file_put_contents("$folder/object-cache.php", self::timed((string) $dropIn));
        }
    }

    /** The code of a drop-in, with the stopwatch around each function. WordPress has no hook for that. */
    private static function timed(string $dropIn): string
    {
        [$code, $declaration, $found] = [(string) file_get_contents($dropIn), '/^function (wp_cache_\w+)/m', []];
        preg_match_all($declaration, $code, $found);
        if (!in_array('wp_cache_get', $found[1], true)) {
            throw new RuntimeException("cannot time $dropIn: no line begins with \"function wp_cache_get\"");
        }
        $code = (string) preg_replace($declaration, 'function untimed_$1', $code);
        foreach ($found[1] as $function) {
            [$parameters, $arguments] = $function === 'wp_cache_get'
                ? [self::GET, '$key, $group, $force, $found']
                : ['...$arguments', '...$arguments'];
            $code .= <<<PHP

                function $function($parameters) {
                    Bench\Sites\Meter::enter();
                    \$result = untimed_$function($arguments);
                    Bench\Sites\Meter::leave();
                    return \$result;
                }
                PHP;
        }
        return $code;
    }
}
