<?php

// Numbers and names as text.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Bytes that a terminal or a browser would hide or obey become \xNN. */
function shown(string|int|float $text): string
{
    $unsafe = preg_match('//u', (string) $text) ? '/[\p{Cc}\p{Cf}]/u' : '/[^ -~]/';
    return (string) preg_replace_callback(
        $unsafe,
        static fn(array $match): string => '\x' . implode('\x', str_split(bin2hex($match[0]), 2)),
        (string) $text,
    );
}

function bytes(int $bytes): string
{
    return $bytes >= 1 << 20 ? sprintf('%.1f MiB', $bytes / (1 << 20)) : sprintf('%.1f KiB', $bytes / 1024);
}

function counted(int|float $count, string $noun): string
{
    return number_format($count) . " $noun" . ((float) $count === 1.0 ? '' : 's');
}

/** @param array<string|int> $names */
function named(array $names): string
{
    $last = count($names) > 6 ? count(array_splice($names, 5)) . ' more' : (string) array_pop($names);
    return ($names ? implode(', ', $names) . ' and ' : '') . $last;
}

/** @return array<string> the match and its groups; empty without a match */
function matched(string $pattern, string $text): array
{
    $groups = [];
    preg_match($pattern, $text, $groups);
    return $groups;
}

/** @return list<array<string>> each match with its groups */
function all_matched(string $pattern, string $text): array
{
    $matches = [];
    preg_match_all($pattern, $text, $matches, PREG_SET_ORDER);
    return $matches;
}
