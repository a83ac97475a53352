<?php

// Values as HTML.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

function e(string|int|float $text): string
{
    return htmlspecialchars((string) $text, ENT_QUOTES | ENT_SUBSTITUTE, 'UTF-8');
}

/** A key or a name. */
function name(string $text): string
{
    return '<code>' . e(shown($text)) . '</code>';
}

function in_namespace(string $namespace): string
{
    return $namespace === '' ? '' : ' <small>in ' . name($namespace) . '</small>';
}

function number(int|float $number, bool $alarming = false): string
{
    $text = number_format($number);
    return $alarming && $number > 0 ? "<strong class=\"bad\">$text</strong>" : $text;
}

function size(int|float $bytes): string
{
    return $bytes >= 1 << 30 ? sprintf('%.2f GiB', $bytes / (1 << 30)) : bytes((int) $bytes);
}

function latency(float $seconds): string
{
    return match (true) {
        $seconds >= 1 => sprintf('%.2f s', $seconds),
        $seconds >= 0.001 => sprintf('%.4g ms', $seconds * 1e3),
        default => sprintf('%.3g µs', $seconds * 1e6),
    };
}

function duration(int|float $seconds): string
{
    return match (true) {
        $seconds > 172_800 => round($seconds / 86_400) . ' days',
        $seconds > 7_200 => round($seconds / 3_600) . ' h',
        $seconds > 120 => round($seconds / 60) . ' min',
        default => ceil($seconds) . ' s',
    };
}

/** The heading and the parts are HTML. */
function section(string $heading, string ...$parts): string
{
    return "\n<h2>$heading</h2>\n" . implode("\n", $parts) . "\n";
}

/** @param array<string> $rows HTML by label */
function labelled(array $rows): string
{
    $html = '';
    foreach ($rows as $label => $value) {
        $html .= '<tr><th scope="row">' . e($label) . "</th><td>$value</td></tr>";
    }
    return "<table>$html</table>";
}

/** @param list<array<string, string>> $rows HTML by heading. In a small window each row becomes a block */
function listing(array $rows, string $ifEmpty = ''): string
{
    if ($rows === []) {
        return '<p>' . e($ifEmpty) . '</p>';
    }
    $cell = static fn(string $heading, string $value): string => '<td data-label="' . e($heading) . "\">$value</td>";
    $html = '';
    foreach ($rows as $row) {
        $html .= '<tr>' . implode('', array_map($cell, array_keys($row), $row)) . '</tr>';
    }
    $head = implode('</th><th>', array_map(e(...), array_keys($rows[0])));
    return "<table class=\"listing\"><thead><tr><th>$head</th></tr></thead>$html</table>";
}
