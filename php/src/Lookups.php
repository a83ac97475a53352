<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Counts what the application asks of a cache. A cache's own reads, such as those of generations and tags, stay out.
 *
 * @internal
 */
final class Lookups
{
    /** False for releases of the extension before 0.4.0. */
    private static ?bool $areCounted = null;

    public static function count(bool $isHit): void
    {
        if (self::$areCounted ??= \function_exists('ephpm_kv_count_lookups')) {
            \ephpm_kv_count_lookups((int) $isHit, (int) !$isHit);
        }
    }
}
