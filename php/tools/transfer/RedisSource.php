<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use Generator;
use RuntimeException;

/** Reads the strings of one Redis database. It writes nothing there. */
final class RedisSource
{
    private const SCAN_KEYS = '500';
    /** Redis buffers the replies to one request, so a request ends at so many bytes of values. */
    private const REQUEST_BYTES = 1 << 20;

    public function __construct(
        private readonly RedisConnection $redis,
        private readonly RedisKeys $keys,
        private readonly Tally $tally,
    ) {
    }

    /**
     * @return Generator<int, Record>
     * @throws RuntimeException
     */
    public function records(): Generator
    {
        $pattern = addcslashes($this->keys->prefix, '*?[]\\') . '*';
        $cursor = '0';
        $matches = 0;
        do {
            $page = self::items($this->redis->ask([['SCAN', $cursor, 'MATCH', $pattern, 'COUNT', self::SCAN_KEYS]])[0]);
            $cursor = self::text($page[0] ?? null);
            $names = array_map(self::text(...), self::items($page[1] ?? null));
            $matches += count($names);
            foreach ($this->stringsAmong($names) as $strings) {
                yield from $this->read($strings);
            }
        } while ($cursor !== '0');
        if ($matches === 0 && $this->keys->prefix !== '') {
            $this->tally->notes['prefix'] = "no key begins with '{$this->keys->prefix}'; a prefix has no wildcards";
        }
        $this->noteOtherKeys();
    }

    /**
     * @param list<string> $names
     * @return Generator<int, list<string>> the names for one request after the other
     */
    private function stringsAmong(array $names): Generator
    {
        [$strings, $bytes] = [[], 0];
        foreach ($this->askEach($names, 'TYPE', 'STRLEN') as $name => [$type, $length]) {
            if ($type !== 'string') {
                $this->tally->skip($type === 'none' ? 'expired' : 'of the Redis type ' . self::text($type));
            } elseif ((int) $length > Record::VALUE_BYTES_MAX) {
                $this->tally->fail('the value is longer than 16 MiB');
            } else {
                $strings[] = $name;
                $bytes += (int) $length;
            }
            if ($bytes >= self::REQUEST_BYTES) {
                yield $strings;
                [$strings, $bytes] = [[], 0];
            }
        }
        yield $strings;
    }

    /**
     * @param list<string> $names
     * @return Generator<int, Record>
     */
    private function read(array $names): Generator
    {
        $now = Record::now();
        foreach ($this->askEach($names, 'GET', 'PTTL') as $name => [$value, $ttl]) {
            $left = is_int($ttl) ? min($ttl, PHP_INT_MAX - $now) : throw RedisConnection::strangeReply();
            if ($value === null || $left < -1) {
                $this->tally->skip('expired');
                continue;
            }
            $record = $this->keys->record($name, self::text($value), $left === -1 ? null : $now + $left, $this->tally);
            $fault = $record?->fault();
            if ($fault !== null) {
                $this->tally->fail($fault);
            } elseif ($record !== null) {
                yield $record;
            }
        }
    }

    /**
     * @param list<string> $names
     * @return Generator<string, array{mixed, mixed}> by name: the replies to both commands
     */
    private function askEach(array $names, string $first, string $second): Generator
    {
        $commands = [];
        foreach ($names as $name) {
            array_push($commands, [$first, $name], [$second, $name]);
        }
        $replies = $this->redis->ask($commands);
        foreach ($names as $at => $name) {
            yield $name => [$replies[2 * $at], $replies[2 * $at + 1]];
        }
    }

    private function noteOtherKeys(): void
    {
        try {
            $info = self::text($this->redis->ask([['INFO']])[0]);
        } catch (RuntimeException) {
            $this->tally->notes['info'] = 'Redis does not answer INFO: other databases or nodes may have more keys';
            return;
        }
        $found = [];
        if (preg_match_all("/^db(?!{$this->redis->database}:)(\d+):/m", $info, $found)) {
            $this->tally->notes['databases'] = 'this Redis also has keys in database ' . implode(' and ', $found[1]);
        }
        if (str_contains($info, 'cluster_enabled:1')) {
            $this->tally->notes['cluster'] = 'this is one node of a Redis Cluster: import each of its masters';
        }
    }

    /** @return list<mixed> */
    private static function items(mixed $reply): array
    {
        return is_array($reply) ? array_values($reply) : throw RedisConnection::strangeReply();
    }

    private static function text(mixed $reply): string
    {
        return is_string($reply) ? $reply : throw RedisConnection::strangeReply();
    }
}
