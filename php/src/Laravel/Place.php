<?php

declare(strict_types=1);

namespace Ephpm\Kv\Laravel;

use Ephpm\Kv\Extension;

/**
 * A place among the running requests of a limit that counts after the response. It is held as long as this object lives, so an
 * exception and `exit` free it too. The place of a killed request fades within two windows.
 *
 * Take the place before you read the limit, and count before you drop it. Then a request is always in one of the two.
 *
 * @internal
 */
final class Place
{
    /** The shortest window of the places, in seconds. It must outlast a request. */
    private const SECONDS_MIN = 60;

    /** @var array{key: string, limit: int, window: float, policy: string} */
    private readonly array $rule;
    /** How many requests run, with this one; null if it got no place. */
    private readonly ?int $running;
    /** When the place has faded, by hrtime(). */
    private readonly float $end;

    public function __construct(string $key, int $limit, float $seconds)
    {
        $this->rule = [
            'key' => Extension::key("running:$key"),
            'limit' => min(Extension::LIMIT_MAX, $limit),
            'window' => Extension::ttl(max(self::SECONDS_MIN, $seconds)),
            'policy' => 'sliding',
        ];
        $decision = @ephpm_ratelimit(...$this->rule);
        $this->running = $decision['allowed'] ? $decision['limit'] - $decision['remaining'] : null;
        $this->end = hrtime(true) + 1e9 * $decision['reset_after'];
    }

    public function __destruct()
    {
        if ($this->running !== null && hrtime(true) < $this->end) {
            @ephpm_ratelimit(...$this->rule, cost: -1);
        }
    }

    /** Whether so much room is enough if every running request is counted. */
    public function fitsInto(int $room): bool
    {
        return $this->running !== null && max(1, $this->running) <= $room;
    }
}
