<?php

declare(strict_types=1);

namespace Ephpm\Kv\Prometheus;

/**
 * The keys of a {@see Storage}. They have a hash in place of names and labels, because a key over 128 bytes makes an increment wait.
 *
 * @internal
 */
final class Keys
{
    /** It leaves room for the longest key of a counter. */
    private const PREFIX_MAX = 64;

    /** How the keys begin: descriptions of series, their numbers, and the observations of summaries. */
    public readonly string $descriptions;
    public readonly string $values;
    public readonly string $observations;

    public function __construct(string $prefix)
    {
        strlen($prefix) <= self::PREFIX_MAX || throw new \InvalidArgumentException('The prefix must have at most ' . self::PREFIX_MAX . ' bytes.');
        // A search does not find a key by its masked part, so each scrape would be empty.
        if (preg_match(preg_match('/sess|sf_s/i', $prefix) ? '/[a-z\d,-]{22}/i' : '/[a-z\d]{40}/i', $prefix)) {
            throw new \InvalidArgumentException('The prefix has a long word that looks like a session id.');
        }
        // The # ends the last word of the prefix.
        [$this->descriptions, $this->values, $this->observations] = ["$prefix#series:", "$prefix#value:", "$prefix#observation:"];
    }

    /** Lists of keys can mask a word of 22 characters as a session id, so this is shorter. */
    public static function hash(string $text): string
    {
        return substr(hash('xxh128', $text), 0, 20);
    }

    /** The key of a series's {@see Sum}. */
    public function sum(string $series): string
    {
        return "$this->values{{$series}}";
    }

    /** The counter of the observations up to `$bound` and above the previous bound. */
    public function bucket(string $series, float $bound): string
    {
        return "$this->values{{$series}}:" . bin2hex(pack('E', $bound));
    }

    /** The last value that a gauge was set to, with the parts of its sum at that time. */
    public function base(string $series): string
    {
        return "$this->values{{$series}}:base";
    }
}
