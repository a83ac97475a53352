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

/** Each use of a store does the same five jobs, with its own parts of www/index.php. */
const JOBS = ['limit', 'session', '23 reads', 'two writes', 'lock and release'];
const OURS_PLAIN = 'ours, plain';
const OURS_TUNED = 'ours, tuned';
const REDIS_PLAIN = 'Redis, plain';
const REDIS_TUNED = 'Redis, tuned';
const REDIS_APCU = 'Redis with APCu';
const OUR_USES = [
    OURS_PLAIN => ['limit', 'session', 'gets', 'writes', 'lock'],
    OURS_TUNED => ['allowance', 'session', 'mget', 'writes_at_once', 'lock'],
];
const REDIS_USES = [
    REDIS_PLAIN => ['limit', 'session', 'gets', 'writes', 'lock'],
    REDIS_TUNED => ['limit', 'session', 'mget', 'writes_at_once', 'lock'],
    REDIS_APCU => ['limit', 'session', 'apcu', 'writes_at_once', 'lock'],
];

/** The php-fpm workers of one side, which its hosts share equally. */
const WORKERS = 15;
const PEAK_WORKERS = 48;
const LIMIT_WORKERS_OF_A_HOST = 4;
/** Larger than both and coprime with them, so that each visitor comes to every worker of every host. */
const VISITORS = 49;
const MEMORY_BYTES = 64 << 20;
const DELAYED_ROUND_TRIP_US = 500;

/** @throws InvalidArgumentException */
function requested_rounds(int $default): int
{
    return filter_var(getenv('EPHPM_KV_BENCH_ROUNDS') ?: $default, FILTER_VALIDATE_INT, ['options' => ['min_range' => 1]])
        ?: throw new InvalidArgumentException('EPHPM_KV_BENCH_ROUNDS must be a positive number');
}

final class Scenario
{
    /** @var positive-int */
    public readonly int $hosts;
    public readonly bool $isDelayed;
    public readonly bool $isFull;
    public readonly bool $isPeak;
    public readonly bool $comparesUses;
    public readonly bool $isLimit;
    /** It is one of the README's tables, which compare with one Redis and have no parts of the page. */
    public readonly bool $isHeadline;
    public readonly int $workers;

    public function __construct(public readonly string $name)
    {
        $this->isPeak = $name === 'peak';
        $this->comparesUses = str_ends_with($name, '-uses');
        $this->isLimit = str_ends_with($name, '-limit');
        $this->isHeadline = $this->comparesUses || $this->isLimit;
        $form = $this->isHeadline ? '/^(1|3|5|10|24)(-delay)?-(?:uses|limit)$/' : '/^([135])(-delay)?(-full)?$/';
        if (!preg_match($form, $this->isPeak ? '3' : $name, $found, PREG_UNMATCHED_AS_NULL)) {
            throw new InvalidArgumentException("unknown scenario \"$name\": expected peak; uses; limit; 1, 3 or 5, then optionally -delay and -full; "
                . 'or 1, 3, 5, 10 or 24, then optionally -delay, then -uses or -limit');
        }
        $this->hosts = (int)$found[1];
        $this->isDelayed = isset($found[2]);
        $this->isFull = isset($found[3]);
        $this->workers = match (true) {
            $this->isPeak => PEAK_WORKERS,
            $this->comparesUses => $this->hosts,
            $this->isLimit => LIMIT_WORKERS_OF_A_HOST * $this->hosts,
            default => WORKERS,
        };
    }

    /** Returns the measured microseconds, unless they are too few for this scenario. */
    public function checkedRoundTrip(float $measured): float
    {
        if ($this->isDelayed && $measured < 0.8 * DELAYED_ROUND_TRIP_US) {
            throw new RuntimeException(sprintf('the delayed link has a round trip of only %.0f us: the machine was busy', $measured));
        }
        return $measured;
    }

    public function title(): string
    {
        return ($this->hosts === 1 ? '1 host' : "$this->hosts hosts")
            . ($this->isDelayed ? ', delayed link' : ', bare link')
            . ($this->isFull ? ', memory full' : '');
    }
}
