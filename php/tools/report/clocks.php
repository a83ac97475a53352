<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** @return iterable<int, Trouble> */
function clock_troubles(Facts $facts): iterable
{
    $offsets = array_filter($facts->samples->byLabel('clock_offset_seconds'));
    if ($offsets) {
        $describe = static fn(string|int $name, float $ahead): string => "$name is " . counted(abs($ahead), 'second')
            . ($ahead > 0 ? ' ahead' : ' behind');
        yield new Trouble(
            Trouble::WARNING,
            'The clock is far from the others\' on ' . named(array_keys($offsets)),
            named(array_map($describe, array_keys($offsets), $offsets)) . '.',
            'Check the time there, and that NTP runs.',
        );
    }
}
