<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Closure;
use Illuminate\Cache\Limiters\ConcurrencyLimiterBuilder;

/** Laravel's repository, in which one process computes a missing value while the others wait. */
class Repository extends \Illuminate\Cache\Repository
{
    use CountsLookups;
    use Pulls;

    /** The prefix of the key in which Laravel notes the age of a flexible value. */
    public const CREATED = 'illuminate:cache:flexible:created:';

    public function remember($key, $ttl, Closure $callback)
    {
        return $this->once($key, [''], fn() => parent::remember($key, $ttl, $callback));
    }

    /** Laravel has it since version 13. */
    public function rememberWithWarmth($key, $ttl, Closure $callback): array
    {
        return $this->once($key, [''], fn() => parent::rememberWithWarmth($key, $ttl, $callback));
    }

    public function rememberForever($key, Closure $callback)
    {
        return $this->once($key, [''], fn() => parent::rememberForever($key, $callback));
    }

    public function flexible($key, $ttl, $callback, $lock = null, $alwaysDefer = false)
    {
        // A dead host keeps its lock, so the lock needs an end.
        $lock = ($lock ?? []) + ['seconds' => 60];
        return $this->once($key, [self::CREATED, ''], fn() => parent::flexible($key, $ttl, $callback, $lock, $alwaysDefer));
    }

    /** Laravel has it since version 12. Before that, an application may have a macro of this name. */
    public function funnel($name)
    {
        return match (true) {
            !class_exists(ConcurrencyLimiterBuilder::class) => $this->__call('funnel', func_get_args()),
            $this->store instanceof Store => new Funnel($this, $name instanceof \UnitEnum ? $name->value ?? $name->name : $name),
            default => parent::funnel($name),
        };
    }

    /** @param non-empty-list<string> $prefixes */
    private function once(mixed $key, array $prefixes, Closure $load): mixed
    {
        $key = $key instanceof \UnitEnum ? $key->value ?? $key->name : $key;
        return $this->store instanceof Store && !is_array($key)
            ? $this->store->once(array_map(static fn(string $prefix): string => $prefix . $key, $prefixes), $load)
            : $load();
    }
}
