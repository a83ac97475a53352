<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Something that is wrong, in words. */
final class Trouble
{
    /** It harms the application. */
    public const HARM = 'trouble';
    /** The application works, but an operator should look. */
    public const WARNING = 'warning';
    /** It has happened, and nothing shows that it goes on. */
    public const PAST = 'earlier';

    public function __construct(
        public readonly string $level,
        public readonly string $what,
        public readonly string $detail,
        public readonly string $advice,
    ) {
    }
}
