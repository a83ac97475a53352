<?php
// What is measured: the parts of the page and the conditions.

declare(strict_types=1);

/** Titles by the name of the part in www/index.php, in the page's order. */
const PAGE_PARTS = [
    'limit' => 'one hit of a limit',
    'session' => 'a locked session of 2 KB',
    'small' => '20 small reads',
    'large' => '3 reads of 20 KB',
    'write' => 'a write of 5 KB',
    'lock' => 'a lock and its release',
    'increment' => 'one increment',
];
/** These run in another request, at the positions that the limit and the session have in the page. */
const EXTRA_PARTS = ['allowance' => 'extra: a hit with "allowance"', 'unchanged' => 'extra: an unchanged session'];
/** The page of a traffic peak. */
const PEAK_PARTS = ['limit', 'session', 'compute', 'increment', 'lock'];
const PEAK_ROUND_SECONDS = 3;
const WHOLE_PAGE = 'page';
const OURS = 'ours';

/** The php-fpm workers of one side, which its hosts share equally. */
const WORKERS = 15;
const PEAK_WORKERS = 48;
/** Larger than both and coprime with them, so that each visitor comes to every worker of every host. */
const VISITORS = 49;
const MEMORY_BYTES = 64 << 20;
const DELAYED_ROUND_TRIP_US = 500;

final class Scenario
{
    public readonly int $hosts;
    public readonly bool $isDelayed;
    public readonly bool $isFull;
    public readonly bool $isPeak;
    public readonly int $workers;

    public function __construct(public readonly string $name)
    {
        $this->isPeak = $name === 'peak';
        $this->workers = $this->isPeak ? PEAK_WORKERS : WORKERS;
        if (!preg_match('/^([135])(-delay)?(-full)?$/', $this->isPeak ? '3' : $name, $found, PREG_UNMATCHED_AS_NULL)) {
            throw new InvalidArgumentException("unknown scenario \"$name\": expected peak, or 1, 3 or 5, then optionally -delay and -full");
        }
        $this->hosts = (int)$found[1];
        $this->isDelayed = isset($found[2]);
        $this->isFull = isset($found[3]);
    }

    public function title(): string
    {
        return ($this->hosts === 1 ? '1 host' : "$this->hosts hosts")
            . ($this->isDelayed ? ', delayed link' : ', bare link')
            . ($this->isFull ? ', memory full' : '');
    }
}
