<?php

// Text for a terminal.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** @param array<array<string, string|int>> $rows by heading; an empty column is left out */
function table(array $rows, string $ifEmpty = ''): string
{
    $lines = [];
    foreach (array_keys(array_values($rows)[0] ?? []) as $heading) {
        $cells = [strtoupper($heading), ...array_map(static fn(array $row): string => shown($row[$heading]), $rows)];
        $widths = array_map(width(...), $cells);
        $widest = max(0, ...array_values($widths));
        foreach (array_sum($widths) > strlen($heading) ? $cells : [] as $row => $cell) {
            $lines[$row] = ($lines[$row] ?? '') . str_pad($cell, strlen($cell) + $widest - $widths[$row] + 2);
        }
    }
    return implode("\n", array_map(rtrim(...), $lines)) ?: $ifEmpty;
}

/** The characters of a text in UTF-8, without the extension mbstring. */
function width(string $text): int
{
    return strlen((string) preg_replace('/[\x80-\xbf]/', '', $text));
}

/** @param list<string> $items */
function numbered(array $items): string
{
    $line = static fn(int $at, string $item): string => ($at + 1) . ') ' . shown($item);
    return implode("\n", array_map($line, array_keys($items), $items));
}

/** @param array<Trouble> $troubles */
function paragraphs(array $troubles): string
{
    $paragraph = static fn(Trouble $it): string => strtoupper($it->level) . ': '
        . implode("\n  ", array_map(shown(...), [$it->what, $it->detail, "What to do: $it->advice"]));
    return implode("\n\n", array_map($paragraph, $troubles));
}

/** Writes a line beside the answer, to the standard error. */
function note(string $text, string $label = 'note'): void
{
    fwrite(STDERR, "$label: " . shown($text) . "\n");
}
