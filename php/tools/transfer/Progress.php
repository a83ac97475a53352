<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** One line on a terminal that counts keys. It is erased when this object ends. */
final class Progress
{
    private const EVERY_SECONDS = 0.2;
    private const ERASE = "\r\e[K";

    private readonly bool $isShown;
    private int $count = 0;
    private float $due = 0;

    public function __construct(private readonly string $doing, private readonly ?int $total = null)
    {
        $this->isShown = stream_isatty(STDERR);
    }

    public function __destruct()
    {
        if ($this->isShown) {
            fwrite(STDERR, self::ERASE);
        }
    }

    public function add(int $keys): void
    {
        $this->count += $keys;
        if ($this->isShown && microtime(true) >= $this->due) {
            $this->due = microtime(true) + self::EVERY_SECONDS;
            $total = $this->total === null ? '' : ' of ' . number_format($this->total);
            fwrite(STDERR, self::ERASE . "$this->doing keys: " . number_format($this->count) . $total);
        }
    }
}
