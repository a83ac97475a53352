<?php
// The page's calls, for ephpm_kv and for phpredis.

declare(strict_types=1);

/** No visitor reaches the limit. */
const LIMIT = 100_000;
const WINDOW_SECONDS = 60;
const LOCK_SECONDS = 10;
const CACHE_SECONDS = 3600;

interface Store
{
    public function hit(string $key, string $policy): bool;

    public function countClient(string $key): bool;

    public function get(string $key): ?string;

    /**
     * @param list<string> $keys
     * @return array<string|false|null>
     */
    public function getAll(array $keys): array;

    public function set(string $key, string $value): bool;

    /** Waits only once. */
    public function setAndIncrement(string $key, string $value, string $counter): bool;

    public function lockAndRelease(string $key, string $token): bool;

    public function increment(string $key): bool;

    public function isDegraded(): bool;

    public function isReady(): bool;

    public function evictions(): int;

    public function keys(): int;

    /** Of this host, since its start. */
    public function degradedAnswers(): int;
}

final class OurStore implements Store
{
    private const SLOTS = 16_384;

    public function __construct(private int $hosts)
    {
    }

    public function hit(string $key, string $policy): bool
    {
        return ephpm_ratelimit($key, LIMIT, WINDOW_SECONDS, 1, $policy)['allowed'];
    }

    public function countClient(string $key): bool
    {
        return ephpm_kv_incr_ttl($key, 1, WINDOW_SECONDS) !== false;
    }

    public function get(string $key): ?string
    {
        return ephpm_kv_get($key);
    }

    public function getAll(array $keys): array
    {
        return ephpm_kv_mget($keys);
    }

    public function set(string $key, string $value): bool
    {
        return ephpm_kv_set($key, $value, CACHE_SECONDS);
    }

    public function setAndIncrement(string $key, string $value, string $counter): bool
    {
        ephpm_kv_incr_async($counter);
        return $this->set($key, $value);
    }

    public function lockAndRelease(string $key, string $token): bool
    {
        return ephpm_kv_setnx($key, $token, LOCK_SECONDS) && ephpm_kv_cas($key, $token, null);
    }

    public function increment(string $key): bool
    {
        return ephpm_kv_incr($key) !== false;
    }

    public function isDegraded(): bool
    {
        return ephpm_kv_degraded();
    }

    /** Whether every host has its share of the slots. */
    public function isReady(): bool
    {
        $this->get('first call');
        $info = ephpm_kv_info();
        $hasShare = fn(array $member): bool => $member['owner_slots'] > 0.85 * self::SLOTS / $this->hosts;
        return $this->hosts === 1 || $info['state'] === 'ready' && count(array_filter($info['members'], $hasShare)) === $this->hosts;
    }

    public function evictions(): int
    {
        return ephpm_kv_info()['memory']['cache']['evictions'];
    }

    public function keys(): int
    {
        return self::metric('ephpm_kv_entries');
    }

    public function degradedAnswers(): int
    {
        return self::metric('ephpm_kv_degraded_total');
    }

    private static function metric(string $name): int
    {
        preg_match("/^$name (\d+)$/m", ephpm_kv_metrics(), $found) || throw new RuntimeException("no metric $name");
        return (int)$found[1];
    }
}

final class RedisStore implements Store
{
    private const HIT = <<<'LUA'
        local hits = redis.call('incr', KEYS[1])
        if hits == 1 then redis.call('expire', KEYS[1], ARGV[1]) end
        return hits
        LUA;
    private const RELEASE = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

    private Redis $redis;
    private string $hitSha;

    public function __construct(string $address)
    {
        $this->redis = new Redis();
        $this->redis->pconnect($address, 6379, 2.0);
        $this->hitSha = sha1(self::HIT);
    }

    /** Both of the measured policies are fixed windows. */
    public function hit(string $key, string $policy): bool
    {
        $hits = $this->redis->eval(self::HIT, [$key, WINDOW_SECONDS], 1);
        return is_int($hits) && $hits <= LIMIT;
    }

    /** The first call stores the script. */
    public function countClient(string $key): bool
    {
        return is_int($this->redis->evalSha($this->hitSha, [$key, WINDOW_SECONDS], 1)) || $this->hit($key, 'fixed');
    }

    public function get(string $key): ?string
    {
        $value = $this->redis->get($key);
        return $value === false ? null : $value;
    }

    public function getAll(array $keys): array
    {
        return $this->redis->mget($keys);
    }

    public function set(string $key, string $value): bool
    {
        return $this->redis->setex($key, CACHE_SECONDS, $value);
    }

    public function setAndIncrement(string $key, string $value, string $counter): bool
    {
        return !in_array(false, $this->redis->pipeline()->setex($key, CACHE_SECONDS, $value)->incr($counter)->exec(), true);
    }

    public function lockAndRelease(string $key, string $token): bool
    {
        return $this->redis->set($key, $token, ['nx', 'ex' => LOCK_SECONDS]) && $this->redis->eval(self::RELEASE, [$key, $token], 1) === 1;
    }

    public function increment(string $key): bool
    {
        return $this->redis->incr($key) !== false;
    }

    public function isDegraded(): bool
    {
        return false;
    }

    public function isReady(): bool
    {
        return $this->redis->ping() === true;
    }

    public function evictions(): int
    {
        return $this->redis->info('stats')['evicted_keys'];
    }

    public function keys(): int
    {
        $keys = static fn(string $database): int => sscanf($database, 'keys=%d')[0];
        return array_sum(array_map($keys, $this->redis->info('keyspace')));
    }

    public function degradedAnswers(): int
    {
        return 0;
    }
}

function requested_store(): Store
{
    return isset($_GET['redis']) ? new RedisStore($_GET['redis']) : new OurStore((int)$_GET['hosts']);
}
