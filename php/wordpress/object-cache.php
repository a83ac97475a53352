<?php
/**
 * Plugin Name: ephpm_kv object cache
 * Description: One object cache for all hosts of a site. Copy this file to wp-content/.
 * License: MIT
 */

// Without the extension this file declares nothing, and WordPress uses its own cache. Plugins pass arguments of any type,
// so the public functions declare none.
if (extension_loaded('ephpm_kv') && function_exists('ephpm_kv_get_fresh')) :

/** The cache of the cluster, behind that of the request. */
class WP_Object_Cache
{
    private const TTL_MAX = 315_576_000;
    /** The longest value of an {@see add()} that counts as a lock, as with a plain `ephpm_kv_setnx()`. */
    private const LOCK_BYTES_MAX = 256;

    public int $cache_hits = 0;
    public int $cache_misses = 0;
    /** @var array<string, array<string, mixed>> the values of this request, by group and name */
    public array $cache = [];
    /** @var array<string, true> */
    public array $global_groups = [];
    /** @var array<string, true> */
    public array $non_persistent_groups = [];

    private readonly string $prefix;
    private int $blog = 1;
    /** Whether the extension's writes take a kind. */
    private static bool $has_kinds;

    public function __construct()
    {
        // Hosts of one site may reach its database under different names, so DB_HOST is no part of it.
        $site = [DB_NAME, $GLOBALS['wpdb']->base_prefix ?? $GLOBALS['table_prefix'], defined('WP_CACHE_KEY_SALT') ? WP_CACHE_KEY_SALT : ''];
        $this->prefix = 'wp:' . hash('xxh3', serialize($site)) . ':';
        $this->switch_to_blog($GLOBALS['blog_id'] ?? 1);
    }

    public function get($key, $group = '', $force = false, &$found = null): mixed
    {
        $name = $this->name($key, $group);
        $found = array_key_exists($name, $this->cache[$group] ?? []);
        if ($this->is_shared($name, $group) && ($force || !$found)) {
            // WordPress changes these two lists and writes them back, so a late copy would undo another host's change.
            $force = $force || $group === 'options' && in_array($key, ['alloptions', 'notoptions'], true);
            $value = self::decode($force ? @ephpm_kv_get_fresh($name) : @ephpm_kv_get($name), $found);
            unset($this->cache[$group][$name]);
            $found && $this->cache[$group][$name] = $value;
        }
        $found ? $this->cache_hits++ : $this->cache_misses++;
        return $found ? self::copy($this->cache[$group][$name]) : false;
    }

    public function set($key, $data, $group = '', $expire = 0): bool
    {
        $name = $this->name($key, $group);
        if ($name === '') {
            return false;
        }
        $this->cache[$group][$name] = self::copy($data);
        // WordPress keeps two of its own locks in transients without an expiry.
        $is_lock = $group === 'transient' && ($key === 'doing_cron' || str_starts_with((string)$key, 'wp_generating_att_'));
        if (!$this->is_shared($name, $group) || self::write(ephpm_kv_set(...), $name, $data, $expire, $is_lock)) {
            return true;
        }
        // WordPress has changed its database, so the old value must not stay.
        @ephpm_kv_del($name);
        return false;
    }

    /**
     * Of all hosts that add a key, one succeeds. None does while the key's owner is unreachable.
     *
     * A short value with an expiry is a lock, as plugins take them. A 0 is the start of a count.
     */
    public function add($key, $data, $group = '', $expire = 0): bool
    {
        $name = $this->name($key, $group);
        $is_suspended = function_exists('wp_suspend_cache_addition') && wp_suspend_cache_addition();
        if ($name === '' || $is_suspended || array_key_exists($name, $this->cache[$group] ?? [])) {
            return false;
        }
        $is_lock = (int)$expire > 0 && $data !== 0;
        $added = !$this->is_shared($name, $group) || self::write(ephpm_kv_setnx(...), $name, $data, $expire, $is_lock);
        // WordPress expects to read what it has just added, also if the cluster could not store it.
        if ($added || !@ephpm_kv_exists($name)) {
            $this->cache[$group][$name] = self::copy($data);
        }
        return $added;
    }

    public function replace($key, $data, $group = '', $expire = 0): bool
    {
        $this->get($key, $group, true, $found);
        return $found && $this->set($key, $data, $group, $expire);
    }

    public function delete($key, $group = ''): bool
    {
        $name = $this->name($key, $group);
        $found = array_key_exists($name, $this->cache[$group] ?? []);
        unset($this->cache[$group][$name]);
        return $this->is_shared($name, $group) && @ephpm_kv_del($name) === 1 || $found;
    }

    /** Counts for all hosts, never below 0. False if the key is absent. A value that is no number counts as 0. */
    public function incr($key, $offset = 1, $group = ''): int|false
    {
        $name = $this->name($key, $group);
        if ($this->is_shared($name, $group)) {
            $sum = self::count($name, (int)$offset);
        } else {
            $value = $this->get($key, $group, false, $found);
            $sum = $found ? (is_numeric($value) ? (int)$value : 0) + (int)$offset : false;
        }
        return $sum === false ? false : $this->cache[$group][$name] = max(0, $sum);
    }

    public function decr($key, $offset = 1, $group = ''): int|false
    {
        return $this->incr($key, -(int)$offset, $group);
    }

    public function get_multiple($keys, $group = '', $force = false): array
    {
        return wp_cache_get_multiple($keys, $group, $force);
    }

    public function set_multiple(array $data, $group = '', $expire = 0): array
    {
        return wp_cache_set_multiple($data, $group, $expire);
    }

    public function add_multiple(array $data, $group = '', $expire = 0): array
    {
        return wp_cache_add_multiple($data, $group, $expire);
    }

    public function delete_multiple(array $keys, $group = ''): array
    {
        return wp_cache_delete_multiple($keys, $group);
    }

    /** Clears this site, or all sites of its network. False if a host may still have keys. */
    public function flush(): bool
    {
        $this->cache = [];
        @ephpm_kv_del_prefix($this->prefix);
        return !ephpm_kv_degraded();
    }

    public function flush_group($group): bool
    {
        $group = (string)($group ?: 'default');
        unset($this->cache[$group]);
        if (isset($this->non_persistent_groups[$group])) {
            return true;
        }
        @ephpm_kv_del_prefix($this->prefix_of($group));
        return !ephpm_kv_degraded();
    }

    public function add_global_groups($groups): void
    {
        $this->global_groups += array_fill_keys((array)$groups, true);
    }

    public function add_non_persistent_groups($groups): void
    {
        $this->non_persistent_groups += array_fill_keys((array)$groups, true);
    }

    public function switch_to_blog($blog_id): void
    {
        $this->blog = is_multisite() ? (int)$blog_id : 1;
    }

    public function stats(): void
    {
        echo "<p>ephpm_kv: $this->cache_hits hits, $this->cache_misses misses</p>";
    }

    /** The key of the cluster; empty if `$key` is invalid. It also gives `$group` its default. */
    private function name(mixed $key, mixed &$group): string
    {
        $group = (string)($group ?: 'default');
        if (!is_int($key) && (!is_string($key) || trim($key) === '')) {
            return '';
        }
        return self::fit($this->prefix_of($group) . (isset($this->global_groups[$group]) ? 0 : $this->blog) . ":$key", 1024);
    }

    private function prefix_of(string $group): string
    {
        return $this->prefix . self::fit(rawurlencode($group), 256) . ':';
    }

    private function is_shared(string $name, string $group): bool
    {
        return $name !== '' && !isset($this->non_persistent_groups[$group]);
    }

    private static function fit(string $text, int $bytes): string
    {
        return strlen($text) <= $bytes ? $text : substr($text, 0, $bytes - 65) . '#' . hash('sha256', $text);
    }

    private static function copy(mixed $value): mixed
    {
        return is_object($value) && !$value instanceof UnitEnum ? clone $value : $value;
    }

    /** @return list<string> the last argument of a write; none for release 0.2.0, which throws for it */
    private static function kind(string $kind): array
    {
        self::$has_kinds ??= (new ReflectionFunction('ephpm_kv_set'))->getNumberOfParameters() > 3;
        return self::$has_kinds ? [$kind] : [];
    }

    /** Integers are serialized too. Release 0.2.0 evicts no bare integer, and WordPress caches many without an expiry. */
    private static function write(Closure $store, string $name, mixed $value, mixed $seconds, bool $is_lock): bool
    {
        try {
            $stored = serialize($value);
            $kind = self::kind($is_lock && strlen($stored) <= self::LOCK_BYTES_MAX ? 'lock' : 'cache');
            return @$store($name, $stored, max(0, min(self::TTL_MAX, (int)$seconds)), ...$kind);
        } catch (Exception | ValueError) {
            return false;
        }
    }

    private static function decode(?string $stored, mixed &$found = null): mixed
    {
        try {
            $value = is_numeric($stored) ? max(0, (int)$stored) : ($stored === null ? false : @unserialize($stored));
        } catch (Throwable) {
            $value = false;
        }
        $found = $value !== false || $stored === 'b:0;';
        return $value;
    }

    /** The first increment turns a value into a bare integer. The key keeps its kind. */
    private static function count(string $name, int $by): int|false
    {
        $stored = @ephpm_kv_get_fresh($name);
        if ($stored === null) {
            return false;
        }
        $kind = self::kind('cache');
        if (!is_numeric($stored)) {
            // A refused increment brings this host's copy up to date, with its expiry.
            @ephpm_kv_incr_ttl($name, 0, 0.001, ...$kind);
        }
        $left = @ephpm_kv_pttl($name);
        $ttl = $left === -1 ? 0 : max(1, $left) / 1000;
        if (!is_numeric($stored)) {
            $value = self::decode($stored);
            @ephpm_kv_cas($name, $stored, (string)max(is_numeric($value) ? (int)$value : 0, min(0, -$by)), $ttl);
        }
        // If the key expires just now, the increment must not create one without an end.
        $sum = $ttl === 0 ? @ephpm_kv_incr($name, $by, ...$kind) : @ephpm_kv_incr_ttl($name, $by, $ttl, ...$kind);
        if ($sum !== false && $sum < 0 && $by < 0) {
            @ephpm_kv_incr_ttl($name, min(-$sum, -$by), 0.001, ...$kind);
        }
        return $sum;
    }
}

function wp_cache_init(): void
{
    $GLOBALS['wp_object_cache'] = new WP_Object_Cache();
}

function wp_cache_get($key, $group = '', $force = false, &$found = null): mixed
{
    return $GLOBALS['wp_object_cache']->get($key, $group, $force, $found);
}

function wp_cache_set($key, $data, $group = '', $expire = 0): bool
{
    return $GLOBALS['wp_object_cache']->set($key, $data, $group, $expire);
}

function wp_cache_add($key, $data, $group = '', $expire = 0): bool
{
    return $GLOBALS['wp_object_cache']->add($key, $data, $group, $expire);
}

function wp_cache_replace($key, $data, $group = '', $expire = 0): bool
{
    return $GLOBALS['wp_object_cache']->replace($key, $data, $group, $expire);
}

function wp_cache_delete($key, $group = ''): bool
{
    return $GLOBALS['wp_object_cache']->delete($key, $group);
}

function wp_cache_incr($key, $offset = 1, $group = ''): int|false
{
    return $GLOBALS['wp_object_cache']->incr($key, $offset, $group);
}

function wp_cache_decr($key, $offset = 1, $group = ''): int|false
{
    return $GLOBALS['wp_object_cache']->decr($key, $offset, $group);
}

function wp_cache_flush(): bool
{
    return $GLOBALS['wp_object_cache']->flush();
}

function wp_cache_flush_group($group): bool
{
    return $GLOBALS['wp_object_cache']->flush_group($group);
}

function wp_cache_add_global_groups($groups): void
{
    $GLOBALS['wp_object_cache']->add_global_groups($groups);
}

function wp_cache_add_non_persistent_groups($groups): void
{
    $GLOBALS['wp_object_cache']->add_non_persistent_groups($groups);
}

function wp_cache_switch_to_blog($blog_id): void
{
    $GLOBALS['wp_object_cache']->switch_to_blog($blog_id);
}

function wp_cache_flush_runtime(): bool
{
    $GLOBALS['wp_object_cache']->cache = [];
    return true;
}

function wp_cache_reset(): void
{
    wp_cache_flush_runtime();
}

function wp_cache_close(): bool
{
    return true;
}

/** WordPress builds the functions for several keys from those above. A read is local, so a batch would save nothing. */
function wp_cache_supports($feature): bool
{
    return in_array($feature, ['add_multiple', 'set_multiple', 'get_multiple', 'delete_multiple', 'flush_runtime', 'flush_group'], true);
}

endif;
