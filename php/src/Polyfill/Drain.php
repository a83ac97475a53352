<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** The drain of one prefix. It keeps its last batch and its marks under the keys that the extension uses (docs/design/drain.md). */
final class Drain
{
    /** Most counters of a batch. */
    private const GAINS_MAX = 1000;
    /** A mark outlives its counter by so many seconds. */
    private const MARK_OUTLIVES = 3600;
    /** The key of a mark with a long name keeps so many bytes, before a hash of 32. */
    private const KEPT_LENGTH = 992;

    /** What the key of a mark has before the key of its counter. */
    private readonly string $marks;

    public function __construct(private readonly Call $call, private readonly Store $keys, private readonly string $prefix)
    {
        $this->marks = 'drained:' . strlen($prefix) . ':';
    }

    /** @return array{batch: int, amounts: array<int>, more: bool} */
    public function next(int $committed): array
    {
        [$last, $gains, $cursor] = $this->read("drain:$this->prefix") ?? [$committed, [], null];
        $keys = $this->keys->cover($this->prefix);
        if ($last <= $committed) {
            foreach ($gains as $key => [, $incarnation, $value]) {
                $this->write($this->markOf($key), $last, [$incarnation, $value], (string)$key);
            }
            [$gains, $cursor] = $this->collect($keys, $committed, $cursor);
        } elseif ($last !== $committed + 1 || $gains === []) {
            throw self::outdated($last);
        }
        $number = $committed + (int)($gains !== []);
        $this->write("drain:$this->prefix", $number, $gains, $cursor);
        $this->call->count($gains === [] ? 'empty' : ($number === $last ? 'repeated' : 'new'));
        if ($last < $committed) {
            $this->call->warn('prefix', $this->prefix, "the store has lost the batches after $last, so some amounts may come again");
        }
        return ['batch' => $number, 'amounts' => array_map(static fn(array $gain): int => $gain[0], $gains), 'more' => $cursor !== null];
    }

    /**
     * @param list<string> $keys
     * @return array{array<array{int, int, int}>, ?string} amount, incarnation and value by key; the last key, if more wait
     */
    private function collect(array $keys, int $committed, ?string $after): array
    {
        [$gains, $read, $cursor] = [[], [], null];
        sort($keys, SORT_STRING);
        foreach (array_filter($keys, static fn(string $key): bool => strcmp($key, $after ?? '') > 0) as $key) {
            // The read of an expired counter moves it into its account, so it comes first.
            [$counter, $account] = [$this->keys->counter($key), $this->keys->ledgers->account($this->prefix, $key)];
            if ($counter === null && $account === null) {
                continue;
            }
            if (count($gains) === self::GAINS_MAX) {
                $cursor = (string)array_key_last($gains);
                break;
            }
            [$last, [$incarnation, $drained]] = $this->read($this->markOf($key)) ?? [0, [null, 0]];
            if ($last > $committed) {
                throw self::outdated($last);
            }
            [$counter, $account] = [$counter ?? [0, 0], $account ?? [0, 0]];
            $amount = $counter[1] - (in_array($incarnation, [$counter[0], $account[0]], true) ? $drained : 0) + $account[1];
            if ($amount !== 0) {
                // PHP makes a float of a difference that does not fit.
                $gains[$key] = [is_int($amount) ? $amount : ($amount > 0 ? PHP_INT_MAX : PHP_INT_MIN), ...$counter];
            }
            // An account that cancels the gain of the live counter must go on doing so.
            if ($amount !== 0 || $counter[1] === 0) {
                $read[] = $key;
            }
        }
        if ($cursor === null) {
            $this->expireMarks();
        }
        array_map(fn(string $key) => $this->keys->ledgers->close($this->prefix, $key), $read);
        return [$gains, $cursor];
    }

    private function markOf(int|string $key): string
    {
        $mark = $this->marks . $key;
        return strlen($mark) < self::KEPT_LENGTH + 32 ? $mark : substr($mark, 0, self::KEPT_LENGTH) . hash('xxh128', $mark);
    }

    private function expireMarks(): void
    {
        foreach ($this->keysWith(substr($this->marks . $this->prefix, 0, self::KEPT_LENGTH)) as $mark) {
            $key = strlen($mark) < self::KEPT_LENGTH + 32 ? substr($mark, strlen($this->marks)) : $this->read($mark)[2] ?? '';
            $exists = $this->keys->holds($key) || $this->keys->ledgers->account($this->prefix, $key) !== null;
            if ($exists !== ($this->keys->left($mark) === -1)) {
                $this->keys->expire($mark, $exists ? 0 : self::MARK_OUTLIVES);
            }
        }
    }

    /** @return list<string> in order */
    private function keysWith(string $prefix): array
    {
        $found = [];
        foreach ($this->keys->all() as $key => $_) {
            if (str_starts_with($key, $prefix)) {
                $found[] = $key;
            }
        }
        sort($found, SORT_STRING);
        return $found;
    }

    /** @return array{int, mixed, mixed}|null the number of the record's batch, and its content */
    private function read(string $key): ?array
    {
        $stored = $this->keys->get($key);
        if ($stored === null) {
            return null;
        }
        $content = preg_match('/^batch (\d+)\n(a:2:.*)/s', $stored, $found) ? @unserialize($found[2], ['allowed_classes' => false]) : false;
        return is_array($content) ? [(int)$found[1], ...$content] : throw new Refusal('a script has overwritten a key of this drain', 'prefix');
    }

    private function write(string $key, int $number, mixed ...$content): void
    {
        $this->keys->setDrainRecord($key, "batch $number\n" . serialize($content));
    }

    private static function outdated(int $last): Refusal
    {
        return new Refusal("\$committed is too old: the last batch is $last", 'prefix');
    }
}
