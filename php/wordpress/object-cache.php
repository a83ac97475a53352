<?php
/**
 * Plugin Name: ephpm_kv object cache
 * Description: One object cache for all hosts of a site. Copy this file to wp-content/.
 * License: MIT
 */

// Without the extension this file declares nothing, and WordPress uses its own cache. Plugins pass arguments of any type,
// so the public functions declare none.
if (extension_loaded('ephpm_kv') && function_exists('ephpm_kv_get_fresh')) :

/**
 * The cache of the cluster, behind that of the request.
 *
 * WordPress changes an option in the database first and in the cache second, and it rewrites whole lists of options. Simultaneous
 * requests would leave old values in the cache for good. Two rules prevent that:
 *
 * 1. A request replaces only the bytes that it has read. Each stored option ends with a random *stamp*, and a miss stores a stamp
 *    alone before WordPress asks the database. So any write or delete in between makes the `cas` fail. See {@see swap()}.
 * 2. A request that has changed an option compares the cache with the database, and deletes what differs. See {@see verify()}.
 */
#[AllowDynamicProperties]
class WP_Object_Cache
{
    private const TTL_MAX = 315_576_000;
    /** The longest value of an {@see add()} that is a marker. WordPress fills its cache with longer ones. */
    private const MARKER_BYTES_MAX = 256;
    private const OPTION_GROUPS = ['options' => true, 'site-options' => true];
    /** 16 hexadecimal digits and a `#`, with which no serialized value ends. */
    private const STAMP_BYTES = 17;
    /** The time that a request has to fill the cache after a miss. */
    private const FILL_SECONDS = 30;

    public int $cache_hits = 0;
    public int $cache_misses = 0;
    /** @var array<string, array<int|string, mixed>> the values of this request, by group and {@see id()} */
    public array $cache = [];
    /** @var array<string, true> */
    public array $global_groups = [];
    /** @var array<string, true> */
    public array $non_persistent_groups = [];
    public bool $multisite;
    /** `2:` for the second site of a network; empty without a network. */
    public string $blog_prefix;

    private readonly string $site_prefix;
    /** @var array<string, ?string> the bytes of each option key as this request knows them; null if they are unknown or outdated */
    private array $seen = [];
    /** @var array<string, list<mixed>> the arguments of {@see verify()} for each option that this request has changed */
    private array $changed = [];
    /** Whether the extension's writes take a kind. */
    private static bool $has_kinds;

    public function __construct()
    {
        // Hosts of one site may reach its database under different names, so DB_HOST is no part of it.
        $site = [DB_NAME, $GLOBALS['wpdb']->base_prefix ?? $GLOBALS['table_prefix'], defined('WP_CACHE_KEY_SALT') ? WP_CACHE_KEY_SALT : ''];
        $this->site_prefix = 'wp:' . hash('xxh3', serialize($site)) . ':';
        $this->multisite = is_multisite();
        $this->switch_to_blog($GLOBALS['blog_id'] ?? 1);
    }

    public function get($key, $group = 'default', $force = false, &$found = null): mixed
    {
        if (!self::accepts(__METHOD__, $key, $group)) {
            return false;
        }
        $found = $this->load($key, $group, (bool)$force);
        $found ? $this->cache_hits++ : $this->cache_misses++;
        return $found ? self::copy($this->cache[$group][$this->id($key, $group)]) : false;
    }

    public function set($key, $data, $group = 'default', $expire = 0): bool
    {
        if (!self::accepts(__METHOD__, $key, $group)) {
            return false;
        }
        $id = $this->id($key, $group);
        $before = $this->cache[$group][$id] ?? [];
        $this->cache[$group][$id] = self::copy($data);
        if (isset($this->non_persistent_groups[$group])) {
            return true;
        }
        $name = $this->name($key, $group);
        if (isset(self::OPTION_GROUPS[$group])) {
            // A reader only adds to the list of missing options. If readers deleted it in a conflict, a busy site would never have one.
            $is_fill = preg_match('/^(\d+:)?notoptions$/', (string)$key) && !array_diff_key((array)$before, (array)$data);
            $is_done = $this->attempt($name, fn(): bool => $this->swap($name, $data, $expire) || $is_fill || $this->resolve($name, $data));
        } else {
            // WordPress keeps two of its own locks in transients without an expiry.
            $is_lock = $group === 'transient' && ($key === 'doing_cron' || str_starts_with((string)$key, 'wp_generating_att_'));
            $is_done = $this->attempt($name, fn(): bool => ephpm_kv_set($name, ...self::entry(serialize($data), $expire, $is_lock ? 'lock' : null)));
        }
        // WordPress has changed its database, so the old value must not stay.
        $is_done || $this->remove($name);
        return $is_done;
    }

    /**
     * Of all hosts that add a key, one succeeds. None does while the key's owner is unreachable.
     *
     * A short value with an expiry is a lock, as plugins take them. A 0 is the start of a count.
     */
    public function add($key, $data, $group = 'default', $expire = 0): bool
    {
        if (function_exists('wp_suspend_cache_addition') && wp_suspend_cache_addition() || !self::accepts(__METHOD__, $key, $group)) {
            return false;
        }
        [$id, $name, $is_option] = [$this->id($key, $group), $this->name($key, $group), isset(self::OPTION_GROUPS[$group])];
        if ($is_option ? $this->load($key, $group, false) : array_key_exists($id, $this->cache[$group] ?? [])) {
            return false;
        }
        // Without a kind, `setnx` makes a marker.
        $kind = static fn(string $stored): ?string => (int)$expire > 0 && $data !== 0 && strlen($stored) <= self::MARKER_BYTES_MAX ? null : 'cache';
        $added = isset($this->non_persistent_groups[$group]) || $this->attempt($name, fn(): bool => $is_option
            ? $this->swap($name, $data, $expire)
            : ephpm_kv_setnx($name, ...self::entry($stored = serialize($data), $expire, $kind($stored))));
        // WordPress expects to read what it has just added, also if the cluster could not store it.
        if ($added || $is_option || !@ephpm_kv_exists($name)) {
            $this->cache[$group][$id] = self::copy($data);
        }
        return $added;
    }

    public function replace($key, $data, $group = 'default', $expire = 0): bool
    {
        return self::accepts(__METHOD__, $key, $group) && $this->load($key, $group, true) && $this->set($key, $data, $group, $expire);
    }

    public function delete($key, $group = 'default', $deprecated = false): bool
    {
        if (!self::accepts(__METHOD__, $key, $group)) {
            return false;
        }
        [$id, $name] = [$this->id($key, $group), $this->name($key, $group)];
        $found = array_key_exists($id, $this->cache[$group] ?? []);
        unset($this->cache[$group][$id], $this->seen[$name]);
        if (isset($this->non_persistent_groups[$group])) {
            return $found;
        }
        // A stamp alone is no value.
        $is_stamp = !$found && isset(self::OPTION_GROUPS[$group]) && self::is_stamp(@ephpm_kv_get_fresh($name));
        return $this->remove($name) && !$is_stamp || $found;
    }

    /** Counts for all hosts, never below 0. False if the key is absent. A value that is no number counts as 0. */
    public function incr($key, $offset = 1, $group = 'default'): int|float|false
    {
        return self::accepts(__METHOD__, $key, $group) ? $this->count($key, $group, (int)$offset) : false;
    }

    public function decr($key, $offset = 1, $group = 'default'): int|float|false
    {
        return self::accepts(__METHOD__, $key, $group) ? $this->count($key, $group, -(int)$offset) : false;
    }

    public function get_multiple($keys, $group = 'default', $force = false): array
    {
        return self::each($keys, fn(mixed $key): mixed => $this->get($key, $group, $force));
    }

    public function set_multiple(array $data, $group = '', $expire = 0): array
    {
        return self::each(array_keys($data), fn(int|string $key): bool => $this->set($key, $data[$key], $group, $expire));
    }

    public function add_multiple(array $data, $group = '', $expire = 0): array
    {
        return self::each(array_keys($data), fn(int|string $key): bool => $this->add($key, $data[$key], $group, $expire));
    }

    public function delete_multiple(array $keys, $group = ''): array
    {
        return self::each($keys, fn(mixed $key): bool => $this->delete($key, $group));
    }

    /** Clears this site, or all sites of its network. False if a host may still have keys. */
    public function flush(): bool
    {
        $this->flush_runtime();
        return $this->remove_all($this->site_prefix);
    }

    public function flush_group($group): bool
    {
        $group = (string)($group ?: 'default');
        unset($this->cache[$group]);
        $prefix = $this->prefix_of($group);
        $this->seen = array_filter($this->seen, static fn(string $name): bool => !str_starts_with($name, $prefix), ARRAY_FILTER_USE_KEY);
        return isset($this->non_persistent_groups[$group]) || $this->remove_all($prefix);
    }

    public function flush_runtime(): bool
    {
        $this->cache = $this->seen = [];
        return true;
    }

    /** Forgets this request's values, except those of global groups. */
    public function reset(): void
    {
        _deprecated_function(__FUNCTION__, '3.5.0', 'WP_Object_Cache::switch_to_blog()');
        $this->cache = array_intersect_key($this->cache, $this->global_groups);
    }

    /** Verifies the changed options again: the request may have committed or rolled back a transaction since. */
    public function close(): bool
    {
        foreach ($this->changed as $arguments) {
            $this->verify(...$arguments);
        }
        $this->changed = [];
        return true;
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
        $this->blog_prefix = $this->multisite ? (int)$blog_id . ':' : '';
    }

    public function stats(): void
    {
        echo "<p><strong>Cache Hits:</strong> $this->cache_hits<br /><strong>Cache Misses:</strong> $this->cache_misses<br /></p><ul>";
        foreach ($this->cache as $group => $values) {
            printf('<li><strong>Group:</strong> %s - ( %sk )</li>', esc_html($group), number_format(strlen(serialize($values)) / 1024, 2));
        }
        echo '</ul>';
    }

    /**
     * Runs after WordPress has added, updated or deleted an option of the current site, or of a network.
     *
     * @internal
     */
    public function option_changed(string $option, bool $is_new, ?int $network): void
    {
        global $wpdb;
        $group = $network === null ? 'options' : 'site-options';
        if (isset($this->non_persistent_groups[$group])) {
            return;
        }
        [$query, $keys] = $network === null ? [
            $wpdb->prepare("SELECT option_value FROM $wpdb->options WHERE option_name = %s", $option),
            ['value' => $option, 'missing' => 'notoptions', 'all' => 'alloptions'],
        ] : [
            $wpdb->prepare("SELECT meta_value FROM $wpdb->sitemeta WHERE site_id = %d AND meta_key = %s", $network, $option),
            ['value' => "$network:$option", 'missing' => "$network:notoptions"],
        ];
        $names = array_map(fn(string $key): string => $this->name($key, $group), $keys);
        $this->verify($is_new, $option, $query, $group, $names);
        $was_new = $this->changed[$names['value']][0] ?? false;
        $this->changed[$names['value']] = [$is_new || $was_new, $option, $query, $group, $names];
    }

    /**
     * Deletes each key that contradicts the database about one option. It also deletes a stamp alone: its reader may have the old row.
     *
     * @param array{value: string, missing: string, all?: string} $names the option's key, and those of the lists
     */
    private function verify(bool $is_new, string $option, string $query, string $group, array $names): void
    {
        global $wpdb;
        $suppressed = $wpdb->suppress_errors();
        $row = $wpdb->get_col($query);
        $wpdb->suppress_errors($suppressed);
        $saved = $row ? (string)$row[0] : null;
        $is_saved = static fn(mixed $value): bool => is_scalar($value ?? '') && (string)$value === $saved;
        foreach ($names as $role => $name) {
            $stored = @ephpm_kv_get_fresh($name);
            $is_known = !ephpm_kv_degraded();
            $value = self::decode($stored, $found);
            $agrees = $found && match ($role) {
                'value' => $is_saved($group === 'options' ? $value : maybe_serialize($value)),
                'all' => is_array($value) && (!isset($value[$option]) || $is_saved($value[$option])),
                // Another request may have found no row just before an add, and be about to list the option as missing.
                'missing' => is_array($value) && !$is_new && ($saved === null || !isset($value[$option])),
            };
            if ($is_known && ($stored === null || $agrees)) {
                continue;
            }
            $this->seen[$name] = null;
            $this->remove($name);
            if (ephpm_kv_degraded()) {
                $this->report($name, "option \"$option\" has changed, and other hosts may keep its old value: " . ephpm_kv_degraded_reason());
            }
        }
    }

    /** Copies a key from the cluster into this request's cache if necessary. Returns whether it is there. */
    private function load(int|string $key, string $group, bool $force): bool
    {
        $id = $this->id($key, $group);
        $found = array_key_exists($id, $this->cache[$group] ?? []);
        if ($found && !$force || isset($this->non_persistent_groups[$group])) {
            return $found;
        }
        $name = $this->name($key, $group);
        if (!isset(self::OPTION_GROUPS[$group])) {
            $stored = $force ? @ephpm_kv_get_fresh($name) : @ephpm_kv_get($name);
        } elseif ($force || !self::is_stamp($stored = $this->seen[$name] ?? null)) {
            $stored = $this->seen[$name] = $this->read_option($name);
        }
        $value = self::decode($stored, $found);
        if ($found) {
            $this->cache[$group][$id] = $value;
        } else {
            unset($this->cache[$group][$id]);
        }
        return $found;
    }

    /** Reads at the owner, and stores a stamp if the key is absent. Without the owner it is null, so WordPress asks the database. */
    private function read_option(string $name): ?string
    {
        $stored = @ephpm_kv_get_fresh($name);
        if ($stored === null && !ephpm_kv_degraded()) {
            $stamp = self::stamp();
            $is_first = $this->attempt($name, static fn(): bool => ephpm_kv_cas($name, null, ...self::entry($stamp, self::FILL_SECONDS)));
            $stored = $is_first ? $stamp : @ephpm_kv_get_fresh($name);
        }
        return ephpm_kv_degraded() ? null : $stored;
    }

    /** Stores an option key, unless it has changed since this request read it. */
    private function swap(string $name, mixed $value, mixed $seconds): bool
    {
        [$was_read, $expected] = [array_key_exists($name, $this->seen), $this->seen[$name] ?? null];
        $this->seen[$name] = null;
        $entry = self::entry(serialize($value) . self::stamp(), $seconds);
        $is_stored = $was_read ? $expected !== null && ephpm_kv_cas($name, $expected, ...$entry) : ephpm_kv_set($name, ...$entry);
        $this->seen[$name] = $is_stored ? $entry[0] : null;
        return $is_stored;
    }

    /** Ends a conflict. Only the database knows which value is newer, so the key stays only if both are equal. */
    private function resolve(string $name, mixed $value): bool
    {
        $stored = ephpm_kv_get_fresh($name);
        if (ephpm_kv_degraded() || self::unstamped($stored ?? '') !== serialize($value)) {
            ephpm_kv_del($name);
        }
        return true;
    }

    private function count(int|string $key, string $group, int|float $by): int|float|false
    {
        $id = $this->id($key, $group);
        if (isset($this->non_persistent_groups[$group])) {
            $sum = $this->load($key, $group, false) ? self::sum($this->cache[$group][$id], $by) : false;
        } else {
            $name = $this->name($key, $group);
            $sum = $this->count_shared($name, $by);
            unset($this->seen[$name]);
        }
        if ($sum === false) {
            unset($this->cache[$group][$id]);
            return false;
        }
        return $this->cache[$group][$id] = $sum;
    }

    /** An integer sum is stored bare, so that the extension can add to it. Other values need a `cas`. The key keeps its kind. */
    private function count_shared(string $name, int|float $by): int|float|false
    {
        $kind = self::kind('cache');
        $until = hrtime(true) + 1e9;
        do {
            $stored = @ephpm_kv_get_fresh($name);
            $sum = self::sum(self::decode($stored, $found), $by);
            if (!$found) {
                return false;
            }
            if (!is_numeric($stored)) {
                // A refused increment brings this host's copy up to date, with its expiry.
                @ephpm_kv_incr_ttl($name, 0, 0.001, ...$kind);
            }
            $left = @ephpm_kv_pttl($name);
            $ttl = $left === -1 ? 0 : max(1, $left) / 1000;
            if (is_numeric($stored) && is_int($sum) && is_int(-$by)) {
                // If the key expires just now, the increment must not create one without an end.
                $sum = $ttl === 0 ? @ephpm_kv_incr($name, $by, ...$kind) : @ephpm_kv_incr_ttl($name, $by, $ttl, ...$kind);
                if ($sum !== false) {
                    $sum < 0 && $by < 0 && @ephpm_kv_incr_ttl($name, min(-$sum, -$by), 0.001, ...$kind);
                    return max(0, $sum);
                }
            } elseif (@ephpm_kv_cas($name, $stored, is_int($sum) ? (string)$sum : serialize($sum), $ttl)) {
                return $sum;
            }
        } while (!ephpm_kv_degraded() && hrtime(true) < $until);
        $this->report($name, 'cannot count: ' . (ephpm_kv_degraded_reason() ?: 'each write for a second was refused or met another one'));
        return false;
    }

    private static function sum(mixed $value, int|float $by): int|float
    {
        $sum = (is_numeric($value) ? $value : 0) + $by;
        return $sum < 0 ? 0 : $sum;
    }

    private function remove(string $name): bool
    {
        return $this->attempt($name, static fn(): bool => ephpm_kv_del($name) === 1);
    }

    private function remove_all(string $prefix): bool
    {
        @ephpm_kv_del_prefix($prefix);
        if (!ephpm_kv_degraded()) {
            return true;
        }
        $this->report("$prefix*", 'other hosts may keep keys after this flush: ' . ephpm_kv_degraded_reason());
        return false;
    }

    /** Runs a write. A warning or an exception goes to the log, not into the page, and makes the result false. */
    private function attempt(string $name, Closure $write): bool
    {
        $refusal = null;
        $previous = set_error_handler(static function (int $level, string $message, mixed ...$place) use (&$refusal, &$previous): bool {
            if (!str_starts_with($message, 'ephpm_kv_')) {
                return $previous !== null && $previous($level, $message, ...$place) !== false;
            }
            $refusal = $message;
            return true;
        });
        try {
            $result = $write();
        } catch (ValueError $error) {
            $refusal = $error->getMessage() . ' (ephpm_kv.value_max)';
        } catch (Exception $error) {
            $refusal = $error->getMessage();
        } finally {
            restore_error_handler();
        }
        if ($refusal === null) {
            return $result;
        }
        $this->report($name, "cannot write: $refusal");
        return false;
    }

    /** Logs a key at most once a minute in the cluster, because every request may run into the same failure. */
    private function report(string $name, string $text): void
    {
        if ((int)@ephpm_kv_incr_ttl("$this->site_prefix:" . hash('xxh3', $name), 1, 60, ...self::kind('cache')) <= 1) {
            error_log(addcslashes("ephpm_kv: WordPress key \"$name\": $text", "\0..\37"));
        }
    }

    /** Whether `$key` is valid. It also gives `$group` its default. */
    private static function accepts(string $method, mixed $key, mixed &$group): bool
    {
        $group = (string)($group ?: 'default');
        if (is_int($key) || is_string($key) && trim($key) !== '') {
            return true;
        }
        if (function_exists('_doing_it_wrong')) {
            $given = is_string($key) ? 'a blank string' : get_debug_type($key);
            _doing_it_wrong($method, "A cache key is an integer or a string that is not blank. This one is $given.", '6.1.0');
        }
        return false;
    }

    /** The key in {@see $cache}. Plugins read that array, so it is the key that WordPress's own class uses. */
    private function id(int|string $key, string $group): int|string
    {
        return $this->multisite && !isset($this->global_groups[$group]) ? $this->blog_prefix . $key : $key;
    }

    /** The key in the cluster. */
    private function name(int|string $key, string $group): string
    {
        return self::fit($this->prefix_of($group) . (isset($this->global_groups[$group]) ? '0:' : ($this->blog_prefix ?: '1:')) . $key, 1024);
    }

    private function prefix_of(string $group): string
    {
        return $this->site_prefix . self::fit(rawurlencode($group), 256) . ':';
    }

    private static function fit(string $text, int $bytes): string
    {
        return strlen($text) <= $bytes ? $text : substr($text, 0, $bytes - 65) . '#' . hash('sha256', $text);
    }

    private static function copy(mixed $value): mixed
    {
        return is_object($value) && !$value instanceof UnitEnum ? clone $value : $value;
    }

    /** The results of `$call` by key. */
    private static function each(mixed $keys, Closure $call): array
    {
        $results = [];
        foreach ($keys as $key) {
            $results[$key] = $call($key);
        }
        return $results;
    }

    /** @return list<?string> the last argument of a write; none for release 0.2.0, which throws for it */
    private static function kind(?string $kind): array
    {
        self::$has_kinds ??= (new ReflectionFunction('ephpm_kv_set'))->getNumberOfParameters() > 3;
        return self::$has_kinds ? [$kind] : [];
    }

    /**
     * Integers are serialized too. Release 0.2.0 evicts no bare integer, and WordPress caches many without an expiry.
     *
     * @return list<int|string|null> the value, TTL and kind of a write
     */
    private static function entry(string $stored, mixed $seconds, ?string $kind = 'cache'): array
    {
        return [$stored, max(0, min(self::TTL_MAX, (int)$seconds)), ...self::kind($kind)];
    }

    private static function stamp(): string
    {
        return bin2hex(random_bytes(8)) . '#';
    }

    private static function is_stamp(?string $stored): bool
    {
        return strlen($stored ?? '') === self::STAMP_BYTES && $stored[-1] === '#';
    }

    private static function unstamped(string $stored): string
    {
        return str_ends_with($stored, '#') ? substr($stored, 0, -self::STAMP_BYTES) : $stored;
    }

    private static function decode(?string $stored, mixed &$found = null): mixed
    {
        $stored = self::unstamped($stored ?? '');
        try {
            $value = is_numeric($stored) ? max(0, (int)$stored) : ($stored === '' ? false : @unserialize($stored));
        } catch (Throwable) {
            $value = false;
        }
        $found = $value !== false || $stored === 'b:0;';
        return $value;
    }
}

// WordPress passes the option first. For an option of a network, it passes the network's id last.
if (function_exists('add_action')) {
    (static function (): void {
        foreach (['added_option', 'updated_option', 'deleted_option'] as $action) {
            add_action($action, static function ($option) use ($action): void {
                $GLOBALS['wp_object_cache']->option_changed((string)$option, $action === 'added_option', null);
            }, PHP_INT_MIN);
        }
        foreach (is_multisite() ? ['add_site_option', 'update_site_option', 'delete_site_option'] : [] as $action) {
            add_action($action, static function ($option, ...$more) use ($action): void {
                $GLOBALS['wp_object_cache']->option_changed((string)$option, $action === 'add_site_option', (int)end($more));
            }, PHP_INT_MIN, 4);
        }
    })();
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

function wp_cache_incr($key, $offset = 1, $group = ''): int|float|false
{
    return $GLOBALS['wp_object_cache']->incr($key, $offset, $group);
}

function wp_cache_decr($key, $offset = 1, $group = ''): int|float|false
{
    return $GLOBALS['wp_object_cache']->decr($key, $offset, $group);
}

function wp_cache_get_multiple($keys, $group = '', $force = false): array
{
    return $GLOBALS['wp_object_cache']->get_multiple($keys, $group, $force);
}

function wp_cache_set_multiple(array $data, $group = '', $expire = 0): array
{
    return $GLOBALS['wp_object_cache']->set_multiple($data, $group, $expire);
}

function wp_cache_add_multiple(array $data, $group = '', $expire = 0): array
{
    return $GLOBALS['wp_object_cache']->add_multiple($data, $group, $expire);
}

function wp_cache_delete_multiple(array $keys, $group = ''): array
{
    return $GLOBALS['wp_object_cache']->delete_multiple($keys, $group);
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
    return $GLOBALS['wp_object_cache']->flush_runtime();
}

function wp_cache_reset(): void
{
    _deprecated_function(__FUNCTION__, '3.5.0', 'wp_cache_switch_to_blog()');
    $GLOBALS['wp_object_cache']->reset();
}

function wp_cache_close(): bool
{
    return !isset($GLOBALS['wp_object_cache']) || $GLOBALS['wp_object_cache']->close();
}

function wp_cache_supports($feature): bool
{
    return in_array($feature, ['add_multiple', 'set_multiple', 'get_multiple', 'delete_multiple', 'flush_runtime', 'flush_group'], true);
}

endif;
