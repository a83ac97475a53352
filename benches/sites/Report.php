<?php

declare(strict_types=1);

namespace Bench\Sites;

/** Formats the responses of a Comparison as Markdown. */
final class Report
{
    private const HEADINGS = [
        'page' => 'whole page, us',
        'store' => 'time in the store, us',
        'queries' => 'database queries',
    ];

    /** @param array<string, list<array<string, Response>>> $responses by row, turn and store */
    public static function tables(Site $site, array $responses): string
    {
        $text = '';
        foreach (self::HEADINGS as $figure => $heading) {
            $rows = [];
            foreach ($responses as $row => $turns) {
                foreach (array_diff($site->stores(), $figure === 'store' ? [Site::NO_STORE] : []) as $store) {
                    foreach ($turns as $turn) {
                        $rows[$row][$store][] = $turn[$store]->figures[$figure];
                    }
                }
            }
            $text .= ratio_table($heading, $rows, withSpread: $figure !== 'queries');
        }
        return $text;
    }
}
