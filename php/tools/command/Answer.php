<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** The result of a command. */
final class Answer
{
    /**
     * @param mixed $data for `--json`
     * @param string $text for people, without the last newline
     * @param int $status the exit status
     * @param bool $isAside it goes to the standard error, because the command has written data to the output
     */
    public function __construct(
        public readonly mixed $data,
        public readonly string $text,
        public readonly int $status = 0,
        public readonly bool $isAside = false,
    ) {
    }

    public static function integer(int $number): self
    {
        return new self($number, "(integer) $number");
    }
}
