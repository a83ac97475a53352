<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** @return iterable<int, Trouble> */
function session_troubles(Samples $samples): iterable
{
    $failures = (int) $samples->of('session_secondary_failures_total');
    if ($failures > 0) {
        yield new Trouble(
            Trouble::PAST,
            'The second store of sessions has failed ' . counted($failures, 'time'),
            'The two stores may differ. This is the total since the server started.',
            "Mend the cause that PHP's error log names. Swap the stores only when ephpm-kv switch calls that safe.",
        );
    }
}
