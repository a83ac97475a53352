<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Lists, reads and writes keys. */
final class KeyCommands extends Commands
{
    public function keys(string $pattern = '*'): Answer
    {
        $keys = self::hintIfNone(ephpm_kv_keys($pattern, $this->has('local')));
        sort($keys, SORT_STRING);
        return new Answer($keys, numbered($keys) ?: '(empty)');
    }

    public function count(string $prefix = ''): Answer
    {
        self::noteStars($prefix);
        return Answer::integer(self::hintIfNone(ephpm_kv_count_prefix($prefix, $this->has('local'))));
    }

    public function get(string $key): Answer
    {
        return self::value(ephpm_kv_get($key));
    }

    public function mget(string ...$keys): Answer
    {
        $values = array_map(self::value(...), ephpm_kv_mget($keys) ?: []);
        return new Answer(array_column($values, 'data'), numbered(array_column($values, 'text')));
    }

    public function strlen(string $key): Answer
    {
        return Answer::integer(ephpm_kv_strlen($key));
    }

    public function set(string $key, string $value): Answer
    {
        return new Answer(ephpm_kv_set($key, $value, $this->time('ttl')), 'OK');
    }

    public function incr(string $key): Answer
    {
        $numbers = array_map(intval(...), $this->options);
        $by = $numbers['by'] ?? 1;
        $value = $this->has('min') || $this->has('max')
            ? ephpm_kv_incr_within($key, $by, $numbers['min'] ?? PHP_INT_MIN, $numbers['max'] ?? PHP_INT_MAX)
            : ephpm_kv_incr($key, $by);
        return $value === false ? self::fail('the result would be out of bounds') : Answer::integer($value);
    }

    public function persist(string $key): Answer
    {
        return Answer::integer((int) ephpm_kv_persist($key));
    }

    public function ttl(string $key): Answer
    {
        $ms = ephpm_kv_pttl($key);
        $seconds = $ms < 0 ? $ms : intdiv($ms + 999, 1000);
        return new Answer($seconds, match ($ms) {
            -2 => 'key does not exist',
            -1 => 'no expiry (persistent key)',
            default => "expires in {$seconds}s ({$ms}ms)",
        });
    }

    public function del(string ...$keys): Answer
    {
        if ($this->has('prefix')) {
            self::noteStars(...$keys);
        }
        // A wrong key must stop the command before the first delete.
        array_map(ephpm_kv_owner(...), $keys);
        $delete = $this->has('prefix') ? ephpm_kv_del_prefix(...) : ephpm_kv_del(...);
        return Answer::integer(self::hintIfNone(array_sum(array_map($delete, $keys))));
    }

    public function owner(string $key): Answer
    {
        ephpm_kv_exists($key);
        $owner = ephpm_kv_owner($key);
        return new Answer($owner, $owner === '' ? '(no owner)' : shown($owner));
    }

    public function drains(): Answer
    {
        $drains = [];
        foreach (ephpm_kv_keys('drain:?*') as $key) {
            if ($batch = matched('/^batch (\d+)\n/', ephpm_kv_get($key) ?? '')) {
                $prefix = substr($key, strlen('drain:'));
                $drains[] = [
                    'prefix' => $prefix,
                    'batch' => (int) $batch[1],
                    'keys' => ephpm_kv_count_prefix($prefix),
                    'marks' => ephpm_kv_count_prefix('drained:' . strlen($prefix) . ":$prefix"),
                ];
            }
        }
        sort($drains);
        return new Answer(self::hintIfNone($drains), table($drains, 'no drain found'));
    }

    private static function value(?string $value): Answer
    {
        if ($value === null) {
            return new Answer(null, '(nil)');
        }
        if (!preg_match('//u', $value)) {
            return new Answer(['base64' => base64_encode($value)], '<' . strlen($value) . ' bytes of binary data>');
        }
        $text = stream_isatty(STDOUT) ? implode("\n", array_map(shown(...), explode("\n", $value))) : $value;
        return new Answer($value, $text);
    }

    private static function noteStars(string ...$prefixes): void
    {
        if (preg_grep('/\*$/', $prefixes)) {
            note('in a prefix, * is an ordinary character');
        }
    }
}
