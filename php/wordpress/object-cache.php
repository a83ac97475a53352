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
    /** The most calls of one `ephpm_kv_parallel()`. */
    private const AT_ONCE_MAX = 4096;
    /** How values in other formats than serialize()'s begin. They end with `;`. */
    private const IGBINARY = "\0i";
    private const ZLIB = "\0z";
    /** Values of these lengths are compressed, in bytes. A read gives up at twice the upper one. */
    private const COMPRESSED_MIN = 1024;
    private const COMPRESSED_MAX = 16 << 20;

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
    private readonly bool $uses_igbinary;
    private readonly bool $uses_zlib;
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
        $this->uses_igbinary = $this->uses('WP_EPHPM_KV_SERIALIZER', 'php', 'igbinary');
        $this->uses_zlib = $this->uses('WP_EPHPM_KV_COMPRESSION', 'none', 'zlib');
        $this->multisite = is_multisite();
        $this->switch_to_blog($GLOBALS['blog_id'] ?? 1);
    }

    /** Adds this request to the host's hit rate. A page cache ends its request without {@see close()}. */
    public function __destruct()
    {
        if (function_exists('ephpm_kv_count_lookups')) {
            // Plugins can write to both properties.
            $fit = static fn(int $count): int => max(0, min(0xffff_ffff, $count));
            ephpm_kv_count_lookups($fit($this->cache_hits ?? 0), $fit($this->cache_misses ?? 0));
        }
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
        return self::accepts(__METHOD__, $key, $group) && $this->set_all([$key => $data], $group, $expire)[$key];
    }

    /**
     * Of all hosts that add a key, one succeeds. None does while the key's owner is unreachable.
     *
     * A short value with an expiry is a lock, as plugins take them. A 0 is the start of a count.
     */
    public function add($key, $data, $group = 'default', $expire = 0): bool
    {
        return self::may_add() && self::accepts(__METHOD__, $key, $group)
            && $this->add_all([$key => $data], $group, $expire)[$key];
    }

    public function replace($key, $data, $group = 'default', $expire = 0): bool
    {
        return self::accepts(__METHOD__, $key, $group) && $this->load($key, $group, true) && $this->set($key, $data, $group, $expire);
    }

    public function delete($key, $group = 'default', $deprecated = false): bool
    {
        return self::accepts(__METHOD__, $key, $group) && $this->delete_all([$key], $group)[$key];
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
        [$results, $valid] = self::accepted('get', $keys, $group);
        $this->load_all($valid, $group, (bool)$force);
        foreach ($valid as $key) {
            $this->has($key, $group) ? $results[$key] = $this->get($key, $group) : $this->cache_misses++;
        }
        return $results;
    }

    public function set_multiple(array $data, $group = '', $expire = 0): array
    {
        [$results, $valid] = self::accepted('set', array_keys($data), $group);
        $data = array_intersect_key($data, array_flip($valid));
        return array_replace($results, $this->set_all($data, $group, $expire));
    }

    public function add_multiple(array $data, $group = '', $expire = 0): array
    {
        [$results, $valid] = self::accepted('add', array_keys($data), $group);
        $data = self::may_add() ? array_intersect_key($data, array_flip($valid)) : [];
        return array_replace($results, $this->add_all($data, $group, $expire));
    }

    public function delete_multiple(array $keys, $group = ''): array
    {
        [$results, $valid] = self::accepted('delete', $keys, $group);
        // The second delete of a key finds nothing.
        $repeated = array_fill_keys(array_diff_key($valid, array_unique($valid)), false);
        return array_replace($results, $this->delete_all($valid, $group), $repeated);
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
        $known = $this->read_at_owners($names);
        foreach ($names as $role => $name) {
            $stored = $known[$name] ?? null;
            $is_known = array_key_exists($name, $known);
            $value = $this->decode($stored, $found);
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
            $this->write([$name => ['del']]);
            if (ephpm_kv_degraded()) {
                $this->report($name, "option \"$option\" has changed, and other hosts may keep its old value: " . ephpm_kv_degraded_reason());
            }
        }
    }

    private function has(int|string $key, string $group): bool
    {
        return array_key_exists($this->id($key, $group), $this->cache[$group] ?? []);
    }

    /** Copies a key from the cluster into this request's cache if necessary. Returns whether it is there. */
    private function load(int|string $key, string $group, bool $force): bool
    {
        if (!$force && $this->has($key, $group)) {
            return true;
        }
        if (!$force && !isset(self::OPTION_GROUPS[$group]) && !isset($this->non_persistent_groups[$group])) {
            return $this->adopt($key, $group, @ephpm_kv_get($this->name($key, $group)));
        }
        $this->load_all([$key], $group, $force);
        return $this->has($key, $group);
    }

    /** @param list<int|string> $keys */
    private function load_all(array $keys, string $group, bool $force): void
    {
        $keys = $force ? $keys : array_filter($keys, fn(int|string $key): bool => !$this->has($key, $group));
        if ($keys === []) {
            return;
        }
        $names = $this->names($keys, $group);
        if (isset(self::OPTION_GROUPS[$group])) {
            $is_due = fn(string $name): bool => $force || !self::is_stamp($this->seen[$name] ?? null);
            $this->read_options(array_filter($names, $is_due));
            $stored = $this->seen;
        } else {
            $stored = $this->read($names, $force);
        }
        foreach ($names as $key => $name) {
            $this->adopt($key, $group, $stored[$name]);
        }
    }

    /** Makes this request's cache agree with the stored bytes. Returns whether they are a value. */
    private function adopt(int|string $key, string $group, ?string $stored): bool
    {
        $value = $this->decode($stored, $found);
        if ($found) {
            $this->cache[$group][$this->id($key, $group)] = $value;
        } else {
            unset($this->cache[$group][$this->id($key, $group)]);
        }
        return $found;
    }

    /**
     * Reads into {@see $seen} at the owners, and stores a stamp for each absent key. Without its owner a key is
     * unknown, so WordPress asks the database.
     *
     * @param array<string> $names
     */
    private function read_options(array $names): void
    {
        // The read comes first, because a conditional write waits a second for a silent owner.
        $known = $this->read_at_owners($names);
        $stamps = [];
        foreach (array_keys($known, null, true) as $name) {
            // A stamp needs no quorum: if it is lost, the `cas` that expects it fails.
            $stamps[$name] = ['fill', self::stamp(), self::FILL_SECONDS];
        }
        $first = array_filter($this->write($stamps));
        $known = $this->read_at_owners(array_keys(array_diff_key($stamps, $first))) + $known;
        foreach ($names as $name) {
            $this->seen[$name] = isset($first[$name]) ? $stamps[$name][1] : $known[$name] ?? null;
        }
    }

    /** @return array<bool> by key */
    private function set_all(array $data, string $group, mixed $expire): array
    {
        $names = $this->names(array_keys($data), $group);
        $entries = $this->encode_all($names, $data);
        $is_option = isset(self::OPTION_GROUPS[$group]);
        $calls = [];
        foreach ($is_option ? [] : $entries as $key => $stored) {
            // WordPress keeps two of its own locks in transients without an expiry.
            $is_lock = $group === 'transient' && preg_match('/^(doing_cron\z|wp_generating_att_)/', (string)$key);
            $calls[$names[$key]] = ['set', $stored, self::ttl($expire), $is_lock ? 'lock' : null];
        }
        $written = $is_option ? $this->swap($names, $entries, $expire) : $this->write($calls);
        $results = $outdated = [];
        foreach ($data as $key => $value) {
            $before = $this->cache[$group][$id = $this->id($key, $group)] ?? [];
            $this->cache[$group][$id] = self::copy($value);
            $name = $names[$key] ?? null;
            $is_done = $name === null ? true : $written[$name] ?? null;
            if ($is_option && $is_done === false) {
                // A reader only adds to the list of missing options. If readers deleted it in a conflict, a busy site
                // would never have one.
                $is_list = preg_match('/^(\d+:)?notoptions$/', (string)$key);
                $is_done = $is_list && !array_diff_key((array)$before, (array)$value)
                    || $this->attempt($name, fn(): bool => $this->resolve($name, $entries[$key]));
            }
            $results[$key] = (bool)$is_done;
            // WordPress has changed its database, so the old value must not stay.
            $is_done || $outdated[$name] = ['del'];
        }
        $outdated && $this->write($outdated);
        return $results;
    }

    /** @return array<bool> by key */
    private function add_all(array $data, string $group, mixed $expire): array
    {
        $is_option = isset(self::OPTION_GROUPS[$group]);
        $is_option && $this->load_all(array_keys($data), $group, false);
        $results = array_fill_keys(array_keys($data), false);
        $data = array_filter($data, fn(int|string $key): bool => !$this->has($key, $group), ARRAY_FILTER_USE_KEY);
        $names = $this->names(array_keys($data), $group);
        $entries = $this->encode_all($names, $data);
        $ttl = self::ttl($expire);
        $calls = [];
        foreach ($is_option ? [] : $entries as $key => $stored) {
            $is_short = strlen($stored) <= self::MARKER_BYTES_MAX && !str_starts_with($stored, self::ZLIB);
            // WordPress caches rows without an expiry. A quorum confirms whatever a plugin may mean as a lock.
            // Without a kind, the `cas` makes a marker.
            $calls[$names[$key]] = $ttl === 0 && (!$is_short || count($results) > 1)
                ? ['fill', $stored, 0]
                : ['cas', null, $stored, $ttl, $ttl > 0 && $is_short && $data[$key] !== 0 ? null : 'cache'];
        }
        $written = $is_option ? $this->swap($names, $entries, $expire) : $this->write($calls);
        $taken = [];
        foreach ($data as $key => $value) {
            $results[$key] = !isset($names[$key]) || ($written[$names[$key]] ?? false);
            $results[$key] || $is_option || $taken[$key] = $names[$key];
        }
        // WordPress expects to read what it has just added, also if the cluster has no readable value.
        $others = $this->read($taken, false);
        foreach ($data as $key => $value) {
            $found = false;
            isset($taken[$key]) && $this->decode($others[$taken[$key]], $found);
            $found || $this->cache[$group][$this->id($key, $group)] = self::copy($value);
        }
        return $results;
    }

    /**
     * @param list<int|string> $keys
     * @return array<bool> by key
     */
    private function delete_all(array $keys, string $group): array
    {
        $results = [];
        foreach ($keys as $key) {
            $results[$key] = $this->has($key, $group);
            unset($this->cache[$group][$this->id($key, $group)]);
        }
        $names = $this->names($keys, $group);
        // A stamp alone is no value.
        $unread = isset(self::OPTION_GROUPS[$group]) ? array_diff_key($names, array_filter($results)) : [];
        $stored = $this->read($unread, true);
        $deleted = $this->write(array_fill_keys($names, ['del']));
        foreach ($names as $key => $name) {
            unset($this->seen[$name]);
            $results[$key] = $results[$key] || $deleted[$name] && !self::is_stamp($stored[$name] ?? null);
        }
        return $results;
    }

    /**
     * Stores option keys, unless they have changed since this request read them.
     *
     * @param array<string> $names by key
     * @param array<string> $entries the bytes by key
     * @return array<string, ?bool> as {@see write()}
     */
    private function swap(array $names, array $entries, mixed $seconds): array
    {
        $calls = $stamped = [];
        foreach ($entries as $key => $stored) {
            $name = $names[$key];
            $entry = [$stamped[$name] = $stored . self::stamp(), self::ttl($seconds), 'cache'];
            if (!array_key_exists($name, $this->seen)) {
                $calls[$name] = ['set', ...$entry];
            } elseif ($this->seen[$name] !== null) {
                $calls[$name] = ['cas', $this->seen[$name], ...$entry];
            }
        }
        $written = $this->write($calls) + array_fill_keys(array_keys($stamped), false);
        foreach ($names as $name) {
            $this->seen[$name] = empty($written[$name]) ? null : $stamped[$name];
        }
        return $written;
    }

    /**
     * @param array<string> $names
     * @return array<string, ?string> by name
     */
    private function read(array $names, bool $fresh): array
    {
        if (self::fit_one_call($names)) {
            return @ephpm_kv_parallel(array_fill_keys($names, [$fresh ? 'get_fresh' : 'get']));
        }
        $stored = [];
        foreach ($names as $name) {
            $stored[$name] = $fresh ? @ephpm_kv_get_fresh($name) : @ephpm_kv_get($name);
        }
        return $stored;
    }

    /**
     * @param array<string> $names
     * @return array<string, ?string> by name; a key without a reachable owner is left out
     */
    private function read_at_owners(array $names): array
    {
        if (self::fit_one_call($names) && ($known = $this->read($names, true)) && !ephpm_kv_degraded()) {
            return $known;
        }
        $known = [];
        foreach ($names as $name) {
            $stored = @ephpm_kv_get_fresh($name);
            ephpm_kv_degraded() || $known[$name] = $stored;
        }
        return $known;
    }

    private static function fit_one_call(array $names): bool
    {
        return count($names) > 1 && count($names) <= self::AT_ONCE_MAX && function_exists('ephpm_kv_parallel');
    }

    /**
     * @param array<string, list<mixed>> $calls by name, as for `ephpm_kv_parallel()`
     * @return array<string, ?bool> whether each was applied; null after a refusal, which is logged
     */
    private function write(array $calls): array
    {
        $results = [];
        foreach (function_exists('ephpm_kv_parallel') ? array_chunk($calls, self::AT_ONCE_MAX, true) : [] as $part) {
            $answers = [];
            $write = static function () use ($part, &$answers): bool {
                $answers = ephpm_kv_parallel($part);
                return true;
            };
            $is_clean = $this->attempt(count($part) > 1 ? "$this->site_prefix*" : key($part), $write);
            // Without a warning, a null says that no owner has answered.
            $results += $is_clean ? array_map(boolval(...), $answers) : $answers;
        }
        // The extension is older than 0.4.0, or one value that is too long has stopped all calls.
        foreach (array_diff_key($calls, $results) as $name => $call) {
            $results[$name] = $this->attempt($name, static fn(): bool => match ($call[0]) {
                'set' => ephpm_kv_set($name, $call[1], $call[2], ...self::kind($call[3])),
                'fill' => ephpm_kv_setnx($name, $call[1], $call[2], ...self::kind('cache')),
                'cas' => ephpm_kv_cas($name, $call[1], $call[2], $call[3], ...self::kind($call[4])),
                'del' => ephpm_kv_del($name) === 1,
            });
        }
        return $results;
    }

    /** Ends a conflict. Only the database knows which value is newer, so the key stays only if both are equal. */
    private function resolve(string $name, string $own): bool
    {
        $stored = ephpm_kv_get_fresh($name);
        if (ephpm_kv_degraded() || self::unstamped($stored ?? '') !== $own) {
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
            $sum = self::sum($this->decode($stored, $found), $by);
            if (!$found) {
                return false;
            }
            $new = is_int($sum) ? (string)$sum : serialize($sum);
            if (!is_numeric($stored) && function_exists('ephpm_kv_set_if_eq')) {
                if (@ephpm_kv_set_if_eq($name, $stored, $new, -1)) {
                    return $sum;
                }
                continue;
            }
            if (!is_numeric($stored)) {
                // Release 0.2.0 cannot keep an expiry. A refused increment brings it into this host's copy.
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
            } elseif (@ephpm_kv_cas($name, $stored, $new, $ttl)) {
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

    private function remove_all(string $prefix): bool
    {
        @ephpm_kv_del_prefix($prefix);
        if (!ephpm_kv_degraded()) {
            return true;
        }
        $this->report("$prefix*", 'other hosts may keep keys after this flush: ' . ephpm_kv_degraded_reason());
        return false;
    }

    /** Runs a write. A warning or an exception goes to the log, not into the page, and makes the result null. */
    private function attempt(string $name, Closure $write): ?bool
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
        return null;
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

    /** @return array{array<false>, list<int|string>} a false for each key, and the valid keys */
    private static function accepted(string $method, mixed $keys, mixed &$group): array
    {
        $group = (string)($group ?: 'default');
        $method = self::class . "::$method";
        $results = $valid = [];
        foreach ($keys as $key) {
            self::accepts($method, $key, $group) && $valid[] = $key;
            $results[$key] = false;
        }
        return [$results, $valid];
    }

    private static function may_add(): bool
    {
        return !function_exists('wp_suspend_cache_addition') || !wp_suspend_cache_addition();
    }

    /** The key in {@see $cache}. Plugins read that array, so it is the key that WordPress's own class uses. */
    private function id(int|string $key, string $group): int|string
    {
        return $this->multisite && !isset($this->global_groups[$group]) ? $this->blog_prefix . $key : $key;
    }

    /** The key in the cluster. */
    private function name(int|string $key, string $group): string
    {
        return $this->names([$key], $group)[$key];
    }

    /**
     * @param array<int|string> $keys
     * @return array<string> the keys in the cluster, by key; none for a group that is not persistent
     */
    private function names(array $keys, string $group): array
    {
        $site = isset($this->global_groups[$group]) ? '0:' : ($this->blog_prefix ?: '1:');
        $prefix = $this->prefix_of($group) . $site;
        $names = [];
        foreach (isset($this->non_persistent_groups[$group]) ? [] : $keys as $key) {
            $names[$key] = self::fit($prefix . $key, 1024);
        }
        return $names;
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

    /** @return list<?string> the last argument of a write; none for release 0.2.0, which throws for it */
    private static function kind(?string $kind): array
    {
        self::$has_kinds ??= (new ReflectionFunction('ephpm_kv_set'))->getNumberOfParameters() > 3;
        return self::$has_kinds ? [$kind] : [];
    }

    private static function ttl(mixed $seconds): int
    {
        return max(0, min(self::TTL_MAX, (int)$seconds));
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

    /** Whether a constant of wp-config.php asks for this PHP extension, and it is there. */
    private function uses(string $constant, string $default, string $extension): bool
    {
        $asked = defined($constant) ? constant($constant) : $default;
        if ($asked !== $default && $asked !== $extension) {
            $this->report("$this->site_prefix*", "ignoring $constant: it must be \"$default\" or \"$extension\"");
        }
        return $asked === $extension && $this->is_loaded($extension);
    }

    private function is_loaded(string $extension): bool
    {
        static $reported = [];
        if (!extension_loaded($extension) && !isset($reported[$extension])) {
            $reported[$extension] = true;
            $effect = 'it writes without it, and misses values that need it';
            $this->report("$this->site_prefix*", "PHP lacks the extension $extension: $effect");
        }
        return extension_loaded($extension);
    }

    /**
     * @param array<string> $names by key
     * @return array<string> the bytes by key; a value that cannot be serialized is logged and left out
     */
    private function encode_all(array $names, array $data): array
    {
        $entries = [];
        foreach ($names as $key => $name) {
            try {
                $entries[$key] = $this->encode($data[$key]);
            } catch (Exception | ValueError $error) {
                $this->report($name, "cannot write: {$error->getMessage()}");
            }
        }
        return $entries;
    }

    /** Integers are serialized too. Release 0.2.0 evicts no bare integer, and WordPress caches many for good. */
    private function encode(mixed $value): string
    {
        $is_binary = $this->uses_igbinary && (is_array($value) || is_object($value));
        $stored = $is_binary ? self::IGBINARY . igbinary_serialize($value) . ';' : serialize($value);
        if ($this->uses_zlib && strlen($stored) >= self::COMPRESSED_MIN && strlen($stored) <= self::COMPRESSED_MAX) {
            $compressed = self::ZLIB . gzcompress($stored, 1) . ';';
            return strlen($compressed) < strlen($stored) ? $compressed : $stored;
        }
        return $stored;
    }

    /** Reads every format, whichever this host writes. */
    private function decode(?string $stored, mixed &$found = null): mixed
    {
        $stored = self::unstamped($stored ?? '');
        try {
            if (str_starts_with($stored, self::ZLIB) && $this->is_loaded('zlib')) {
                $stored = (string)@gzuncompress(substr($stored, 2, -1), 2 * self::COMPRESSED_MAX);
            }
            $value = match (true) {
                $stored === '' => false,
                is_numeric($stored) => max(0, (int)$stored),
                str_starts_with($stored, self::IGBINARY) && $this->is_loaded('igbinary')
                    => @igbinary_unserialize(substr($stored, 2, -1)) ?? false,
                default => @unserialize($stored),
            };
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
