<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use Exception;

/** The command line is wrong. The command changes nothing, and ends with 2. */
final class UsageError extends Exception
{
}
