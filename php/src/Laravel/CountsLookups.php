<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Lookups;
use Illuminate\Cache\Events\CacheHit;
use Illuminate\Cache\Events\CacheMissed;

/**
 * Counts what Laravel itself calls a hit or a miss, also where its events are switched off.
 *
 * @internal
 * @require-extends \Illuminate\Cache\Repository
 */
trait CountsLookups
{
    /**
     * @param object|string $event
     * @return void undeclared, as in Laravel: an application's subclass may override this method
     * @mago-expect analysis:missing-return-type
     */
    protected function event(mixed $event)
    {
        if ($event instanceof CacheHit || $event instanceof CacheMissed) {
            // These keys are Laravel's own. An idle queue worker misses one every few seconds.
            if (!\str_starts_with("$event->key", 'illuminate:')) {
                Lookups::count($event instanceof CacheHit);
            }
        }
        parent::event($event);
    }
}
