<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Why nothing was changed: the reason that a warning gives. */
final class Refusal extends \Exception
{
    public const MEMORY_FULL = 'memory is full (ephpm_kv.memory)';

    /** @param 'key'|'prefix' $subject what the warning names */
    public function __construct(string $reason, public readonly string $subject = 'key')
    {
        parent::__construct($reason);
    }
}
