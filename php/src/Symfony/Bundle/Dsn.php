<?php

declare(strict_types=1);

namespace Ephpm\Kv\Symfony\Bundle;

/**
 * Chooses the store of a lock or a semaphore. A DSN from the environment is known only at run time.
 *
 * @internal
 */
final class Dsn
{
    /**
     * @param bool $isDefault whether the store is for the default resource. Symfony's recipe sets that to `flock`
     * @param callable(mixed): object $create Symfony's own factory
     */
    public static function store(
        object $ours,
        bool $isDefault,
        callable $create,
        #[\SensitiveParameter] mixed $dsn,
    ): object {
        $isOurs = $dsn === 'ephpm-kv://' || $isDefault && in_array($dsn, ['flock', 'semaphore'], true);
        return $isOurs ? $ours : $create($dsn);
    }
}
