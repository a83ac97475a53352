<?php
// Sends one seeded sequence of cache requests (get, and set on a miss) to this process's store and to Redis servers.
// Usage: php zipf.php MEMORY_BYTES VALUE_BYTES|mixed PORT...
// Prints two percentages for our store, for each server, and for an exact LRU of the bytes that the first server held:
// the hit rate, and the share of the memory that keys and values take at the end.

declare(strict_types=1);

const ZIPF_EXPONENT = 0.9;
/** The first half of the requests is the warm-up. */
const REQUESTS_PER_KEY = 12;
/** Redis' LRU clock ticks once a second. At this pace an unused key stays for about ten ticks. */
const RUN_SECONDS = 60;
/** Requests in one pipeline. A larger one needs buffers, which count against `maxmemory`. */
const BATCH = 32;
const VALUE_MAX = 500_000;

/** A random number in (0, 1]. */
function uniform(): float
{
    return (mt_rand() + 1) / (mt_getrandmax() + 1);
}

function log_normal(int $median, float $sigma, int $max): int
{
    $normal = sqrt(-2 * log(uniform())) * cos(2 * M_PI * uniform());
    return max(2, min($max, (int)($median * exp($sigma * $normal))));
}

/** @return array<string, int> value lengths by key, most popular first. Keys and values add up to `$bytes`. */
function data_set(int $bytes, ?int $valueBytes): array
{
    for ($lengths = []; $bytes > 0; $bytes -= strlen($key) + $lengths[$key]) {
        $key = sprintf('cache:%08d:', count($lengths)) . str_repeat('k', $valueBytes === null ? log_normal(25, 0.7, 200) : 25);
        $lengths[$key] = $valueBytes ?? log_normal(800, 1.6, VALUE_MAX);
    }
    return $lengths;
}

/**
 * @param list<string> $keys most popular first
 * @return list<string>
 */
function zipf_requests(array $keys, int $count): array
{
    for ($cumulative = [], $sum = 0.0, $rank = 1; $rank <= count($keys); $rank++) {
        $cumulative[] = $sum += $rank ** -ZIPF_EXPONENT;
    }
    for ($requests = []; count($requests) < $count; $requests[] = $keys[$low]) {
        for ([$point, $low, $high] = [uniform() * $sum, 0, count($keys) - 1]; $low < $high;) {
            $middle = ($low + $high) >> 1;
            $cumulative[$middle] < $point ? $low = $middle + 1 : $high = $middle;
        }
    }
    return $requests;
}

/** A cache under test. */
abstract class Cache
{
    /** @param array<string, int> $lengths */
    public function __construct(protected array $lengths)
    {
    }

    /**
     * Gets each key, sets the missing ones, and returns the number of misses.
     *
     * @param list<string> $keys
     */
    abstract public function request(array $keys): int;

    /** @return list<string> */
    abstract protected function heldKeys(): array;

    public function heldBytes(): int
    {
        return array_sum(array_map($this->bytes(...), $this->heldKeys()));
    }

    protected function bytes(string $key): int
    {
        return strlen($key) + $this->lengths[$key];
    }

    protected function value(string $key): string
    {
        return str_repeat('v', $this->lengths[$key]);
    }
}

final class OurCache extends Cache
{
    public function request(array $keys): int
    {
        $misses = 0;
        foreach ($keys as $key) {
            if (ephpm_kv_get($key) === null) {
                $misses++;
                ephpm_kv_set($key, $this->value($key));
            }
        }
        return $misses;
    }

    protected function heldKeys(): array
    {
        return array_values(array_filter(array_keys($this->lengths), ephpm_kv_exists(...)));
    }
}

final class RedisCache extends Cache
{
    private Redis $redis;

    public function __construct(array $lengths, int $port)
    {
        parent::__construct($lengths);
        $this->redis = new Redis();
        $this->redis->connect('127.0.0.1', $port, 2.0);
    }

    public function request(array $keys): int
    {
        // STRLEN updates the LRU clock of a key as GET does, and needs no reply buffer.
        $this->redis->pipeline();
        array_map($this->redis->strlen(...), $keys);
        // Without the pipeline, a second request for a missing key would be a hit.
        $missing = array_unique(array_intersect_key($keys, array_filter($this->redis->exec(), static fn(int $length): bool => $length === 0)));
        if ($missing !== []) {
            $this->redis->pipeline();
            array_map(fn(string $key) => $this->redis->set($key, $this->value($key)), $missing);
            in_array(false, $this->redis->exec(), true) && throw new RuntimeException('Redis refused a write');
        }
        return count($missing);
    }

    protected function heldKeys(): array
    {
        // The reply of KEYS would be large enough to evict keys.
        for ($keys = [], $cursor = null; ($page = $this->redis->scan($cursor, null, 100)) !== false;) {
            $keys += array_flip($page);
        }
        return array_keys($keys);
    }
}

/** Exact LRU without any overhead for an entry. */
final class ExactLru extends Cache
{
    /** @var list<string> all requests so far */
    private array $log = [];
    /** @var array<string, int> the last position in the log of each held key */
    private array $lastUse = [];
    private int $oldest = 0;

    public function __construct(array $lengths, private int $freeBytes)
    {
        parent::__construct($lengths);
    }

    public function request(array $keys): int
    {
        $misses = 0;
        foreach ($keys as $key) {
            if (!isset($this->lastUse[$key])) {
                $misses++;
                $this->freeBytes -= $this->bytes($key);
            }
            $this->lastUse[$key] = count($this->log);
            $this->log[] = $key;
            for (; $this->freeBytes < 0; $this->oldest++) {
                if ($this->lastUse[$victim = $this->log[$this->oldest]] === $this->oldest) {
                    unset($this->lastUse[$victim]);
                    $this->freeBytes += $this->bytes($victim);
                }
            }
        }
        return $misses;
    }

    protected function heldKeys(): array
    {
        return array_keys($this->lastUse);
    }
}

/**
 * Spreads the requests evenly over the seconds.
 *
 * @param list<Cache> $caches
 * @param list<string> $requests
 * @return list<int> the misses of each cache
 */
function play(array $caches, array $requests, float $seconds): array
{
    [$misses, $start] = [array_fill(0, count($caches), 0), hrtime(true)];
    for ($done = 0; $done < count($requests); $done += BATCH) {
        $earlyMicroseconds = (int)($seconds * 1e6 * $done / count($requests) - (hrtime(true) - $start) / 1e3);
        $earlyMicroseconds > 10_000 && usleep($earlyMicroseconds);
        $batch = array_slice($requests, $done, BATCH);
        foreach ($caches as $index => $cache) {
            $misses[$index] += $cache->request($batch);
        }
    }
    return $misses;
}

pcntl_alarm(10 * RUN_SECONDS);
mt_srand(1);
$memory = (int)$argv[1];
$lengths = data_set(2 * $memory, $argv[2] === 'mixed' ? null : (int)$argv[2]);
$count = intdiv(REQUESTS_PER_KEY * count($lengths), 2);
[$warmUp, $measured] = array_chunk(zipf_requests(array_keys($lengths), 2 * $count), $count);

/** @return list<array{float, float}> */
$run = static function (array $caches, float $seconds) use ($warmUp, $measured, $memory): array {
    play($caches, $warmUp, $seconds / 2);
    return array_map(
        static fn(Cache $cache, int $misses): array => [100 - 100 * $misses / count($measured), 100 * $cache->heldBytes() / $memory],
        $caches,
        play($caches, $measured, $seconds / 2),
    );
};
$servers = array_map(static fn(string $port): Cache => new RedisCache($lengths, (int)$port), array_slice($argv, 3));
$figures = $run([new OurCache($lengths), ...$servers], RUN_SECONDS);
$exact = $run([new ExactLru($lengths, (int)($figures[1][1] / 100 * $memory))], 0);
echo implode(' ', array_merge(...$figures, ...$exact)), "\n";
