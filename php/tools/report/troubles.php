<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** @return list<Trouble> the worst first; within a level, causes come before their effects */
function troubles(Facts $facts): array
{
    $all = [
        ...gone_members($facts),
        ...silent_members($facts),
        ...missing_seeds($facts),
        ...state_troubles($facts),
        ...mixed_releases($facts),
        ...zone_troubles($facts),
        ...clock_troubles($facts),
        ...memory_troubles($facts),
        ...snapshot_troubles($facts),
        ...session_troubles($facts->samples),
        ...degraded_answers($facts),
        ...delivery_troubles($facts->samples),
    ];
    $rank = array_flip([Trouble::HARM, Trouble::WARNING, Trouble::PAST]);
    usort($all, static fn(Trouble $a, Trouble $b): int => $rank[$a->level] <=> $rank[$b->level]);
    return $all;
}
