<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use RuntimeException;

/** Compares the sessions in Redis with those of the cluster, while the site runs. */
final class Comparison
{
    /** Stands for a session that an operator has ended. No hash has this length. */
    private const ENDED = 'ended';
    /** A request writes its second store within this time. */
    private const PAUSE_SECONDS = 1;

    /** The sessions in Redis. */
    public int $count = 0;
    /** @var array<string, int> the sessions that are `missing` here, `extra` here, `different`, or `ended` only here */
    public array $differences = ['missing' => 0, 'extra' => 0, 'different' => 0, 'ended' => 0];

    /**
     * @param list<RedisConnection> $servers
     * @throws RuntimeException if it cannot read a store, or a session in Redis
     */
    public function __construct(
        private readonly array $servers,
        private readonly RedisKeys $keys,
        private readonly string $namespace,
    ) {
        [$theirs, $ours] = [$this->ofRedis(), $this->ofCluster()];
        $this->count = count($theirs);
        $suspects = array_diff_assoc($theirs, $ours) + array_diff_assoc($ours, $theirs);
        if ($suspects === []) {
            return;
        }
        sleep(self::PAUSE_SECONDS);
        [$theirsLater, $oursLater] = [$this->ofRedis(), $this->ofCluster()];
        foreach (array_keys($suspects) as $key) {
            $difference = self::between(
                $theirs[$key] ?? null,
                $ours[$key] ?? null,
                $theirsLater[$key] ?? null,
                $oursLater[$key] ?? null,
            );
            if ($difference !== null) {
                $this->differences[$difference]++;
            }
        }
    }

    /** Judges four reads of one session, in the order of their times. Null is no session, and no difference. */
    public static function between(?string $theirs, ?string $ours, ?string $theirsLater, ?string $oursLater): ?string
    {
        $isInUse = $theirs !== $theirsLater && $ours !== $oursLater;
        return match (true) {
            $oursLater === self::ENDED => $theirsLater === null ? null : 'ended',
            $isInUse, $theirsLater === $ours, $theirsLater === $oursLater => null,
            $oursLater === null => 'missing',
            $theirsLater === null => 'extra',
            default => 'different',
        };
    }

    /** @return array<string, string> hashes by key. An empty session counts as none */
    private function ofRedis(): array
    {
        [$hashes, $tally] = [[], new Tally()];
        foreach ($this->servers as $server) {
            foreach ((new RedisSource($server, $this->keys, $tally))->records() as $record) {
                if ($record->value !== '') {
                    $hashes[$record->key] = hash('xxh3', $record->value, true);
                }
            }
        }
        foreach (array_keys($tally->failed) as $why) {
            throw new RuntimeException("cannot compare what Redis has: $why");
        }
        return $hashes;
    }

    /** @return array<string, string> as {@see ofRedis()} */
    private function ofCluster(): array
    {
        [$hashes, $ended] = [[], []];
        foreach (Export::records($this->namespace, new Tally(), 'comparing') as $record) {
            $key = (string) preg_replace('/:user$/D', '', $record->key);
            if ($record->value === '' || !$this->keys->isSession($key)) {
                continue;
            }
            if ($key === $record->key) {
                $hashes[$key] = hash('xxh3', $record->value, true);
            } elseif ($record->value === self::ENDED) {
                $ended[$key] = self::ENDED;
            }
        }
        return $ended + $hashes;
    }
}
