<?php

declare(strict_types=1);

namespace Bench\Sites;

/** A page, with the figures that Meter has appended. Times are in microseconds. */
final class Response
{
    /** @param array{page: float, store: float, queries: float} $figures */
    private function __construct(
        public readonly string $body,
        public readonly string $cookies,
        public readonly array $figures,
    ) {
    }

    /** Null if the status is not 200, or the request did not reach its end. */
    public static function parse(string $text, float $time): ?self
    {
        [$headers, $rest] = explode("\r\n\r\n", $text, 2) + ['', ''];
        $parts = explode("\0", $rest);
        if (count($parts) !== 3 || preg_match('/^Status: (?!200)/m', $headers) === 1) {
            return null;
        }
        $cookies = [];
        preg_match_all('/^Set-Cookie: ([^;\r]*)/mi', $headers, $cookies);
        $figures = ['page' => $time, 'store' => (int) $parts[1] / 1e3, 'queries' => (float) (int) $parts[2]];
        return new self($parts[0], implode('; ', $cookies[1]), $figures);
    }
}
