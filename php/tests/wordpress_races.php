<?php
// Simultaneous requests in one process. Each is a fiber with its own cache and connection, and pauses before it touches what they share.

declare(strict_types=1);

function pause(): void
{
    Fiber::getCurrent() && Fiber::suspend();
}

final class PausingDatabase extends wpdb
{
    public function query($query): int|bool
    {
        pause();
        $result = parent::query($query);
        pause();
        return $result;
    }
}

final class PausingCache extends WP_Object_Cache
{
    public function set($key, $data, $group = 'default', $expire = 0): bool
    {
        pause();
        return parent::set($key, $data, $group, $expire);
    }

    public function delete($key, $group = 'default', $deprecated = false): bool
    {
        $result = parent::delete($key, $group);
        pause();
        return $result;
    }
}

final class Request
{
    private Fiber $fiber;
    private array $globals;

    public function __construct(int $connection, Closure $work)
    {
        static $databases = [];
        $database = $databases[$connection] ??= new PausingDatabase(DB_USER, DB_PASSWORD, DB_NAME, DB_HOST);
        $database->set_prefix('wp_');
        $database->set_blog_id(1, 1);
        $cache = new PausingCache();
        $cache->add_global_groups('site-options');
        $this->globals = ['wpdb' => $database, 'wp_object_cache' => $cache, 'wp_filter' => array_map(static fn(WP_Hook $hook) => clone $hook, $GLOBALS['wp_filter'])];
        $this->fiber = new Fiber($work);
    }

    /** Runs over so many pauses. False if the request has ended. */
    public function run(int $pauses = PHP_INT_MAX): bool
    {
        $outer = [];
        foreach ($this->globals as $name => $value) {
            [$outer[$name], $GLOBALS[$name]] = [$GLOBALS[$name], $value];
        }
        while ($pauses-- > 0 && !$this->fiber->isTerminated()) {
            $this->fiber->isStarted() ? $this->fiber->resume() : $this->fiber->start();
        }
        foreach ($outer as $name => $value) {
            $GLOBALS[$name] = $value;
        }
        return !$this->fiber->isTerminated();
    }
}

/** @return array<string, string> the options a and b as a new request reads them, where the database says otherwise */
function stale_options(): array
{
    global $wpdb;
    wp_cache_flush_runtime();
    $stale = [];
    foreach (['a', 'b'] as $option) {
        $saved = $wpdb->get_var(MULTISITE ? "SELECT meta_value FROM wp_sitemeta WHERE meta_key = '$option'" : "SELECT option_value FROM wp_options WHERE option_name = '$option'");
        $read = MULTISITE ? get_site_option($option, null) : get_option($option, null);
        $read === $saved || $stale[$option] = "$read instead of $saved";
    }
    return $stale;
}

/** @param array<string, 'yes'|'no'|null> $options whether each is autoloaded; null if it is absent */
function start_with(array $options, bool $is_cached): void
{
    global $wpdb;
    $wpdb->query(MULTISITE ? 'DELETE FROM wp_sitemeta' : "DELETE FROM wp_options WHERE option_name != 'blogname'");
    foreach (array_filter($options) as $option => $autoload) {
        $wpdb->query(MULTISITE ? "INSERT INTO wp_sitemeta VALUES (NULL, 1, '$option', 'old')" : "INSERT INTO wp_options VALUES ('$option', 'old', '$autoload')");
    }
    wp_cache_flush();
    $is_cached && stale_options();
}

/** @return list<string> the rounds of three random requests, in a random order of steps, after which an option is stale */
function races(int $rounds): array
{
    $site = MULTISITE ? '_site' : '';
    $failures = [];
    for ($round = 0; $round < $rounds; $round++) {
        $random = new Random\Randomizer(new Random\Engine\Mt19937($round));
        $any = static fn(mixed ...$choices): mixed => $choices[$random->getInt(0, count($choices) - 1)];
        start_with(['a' => $any('yes', 'no', null), 'b' => $any('yes', 'no', null)], $any(true, false));
        $requests = $verbs = [];
        foreach ([0, 1, 2] as $number) {
            [$verb, $option, $autoload] = [$any('get', 'get', 'update', 'update', 'add', 'delete', 'flush'), $any('a', 'a', 'a', 'b'), $any('yes', 'no')];
            $verbs[] = "$verb $option";
            // No request closes its cache: a queue worker may run for days.
            $requests[] = new Request($number, static fn() => match ($verb) {
                'get', 'delete' => "$verb{$site}_option"($option),
                'update' => "update{$site}_option"($option, "new$number", $number === 0 ? $autoload : null),
                'add' => "add{$site}_option"($option, "new$number", '', $autoload),
                'flush' => wp_cache_flush(),
            });
        }
        while ($requests) {
            $number = $any(...array_keys($requests));
            if (!$requests[$number]->run($any(1, 1, 2, 3, 20))) {
                unset($requests[$number]);
            }
        }
        // A network's table has no unique key, so simultaneous adds can leave two rows.
        $is_ambiguous = MULTISITE && $GLOBALS['wpdb']->get_var('SELECT 1 FROM wp_sitemeta GROUP BY meta_key HAVING COUNT(*) > 1');
        if (!$is_ambiguous && $stale = stale_options()) {
            $failures[] = "round $round, " . implode(', ', $verbs) . ': ' . json_encode($stale);
        }
    }
    return $failures;
}

/** @return list<int> the pauses of `$first` at which a whole `$second` leaves an option stale */
function interrupted(array $options, Closure $first, Closure $second): array
{
    $failures = [];
    $pauses = 0;
    do {
        start_with($options, false);
        $request = new Request(0, $first);
        $is_running = $request->run(++$pauses);
        (new Request(1, $second))->run();
        $request->run();
        stale_options() && $failures[] = $pauses;
    } while ($is_running);
    return $failures;
}

/** The queries of a new request, after readers in lockstep have filled an empty cache three times. */
function queries_after_readers(): int
{
    start_with(['a' => 'no'], false);
    $read = static fn(string ...$options): array => array_map(MULTISITE ? get_site_option(...) : get_option(...), $options);
    foreach (range(1, 3) as $_) {
        $requests = [new Request(0, static fn() => $read('a', 'b', 'c')), new Request(1, static fn() => $read('a', 'c', 'b'))];
        while ($requests = array_filter($requests, static fn(Request $request): bool => $request->run(1))) {
        }
    }
    $before = $GLOBALS['wpdb']->num_queries;
    $read('a', 'b', 'c');
    return $GLOBALS['wpdb']->num_queries - $before;
}
