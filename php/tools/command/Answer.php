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
     */
    public function __construct(
        public readonly mixed $data,
        public readonly string $text,
        public readonly int $status = 0,
    ) {
    }

    public static function integer(int $number): self
    {
        return new self($number, "(integer) $number");
    }
}
