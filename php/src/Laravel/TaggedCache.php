<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

/** Laravel's tagged cache, in which one caller pulls a value. */
final class TaggedCache extends \Illuminate\Cache\TaggedCache
{
    use CountsLookups;
    use Pulls;
}
