<?php

// The search for keys. It shows no values.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use ValueError;

function keys_section(?string $query, string $cursor): string
{
    $value = e($query ?? '');
    $found = $query === null ? '' : search($query, $cursor);
    return <<<HTML

        <h2 id="keys">Keys</h2>
        <label for="q">A prefix, or a pattern with * and ?</label>
        <form action="#keys">
        <input type="search" id="q" name="q" maxlength="500" value="$value"><button>Search</button>
        </form>
        $found
        HTML;
}

/** A page of keys, and a link to the next page. */
function search(string $query, string $cursor): string
{
    $pattern = strpbrk($query, '*?') === false ? addcslashes($query, '[\\') . '*' : $query;
    [$keys, $until] = [[], microtime(true) + 1];
    // @mago-expect analysis:avoid-catching-error
    try {
        do {
            [$cursor, $page] = ephpm_kv_scan($cursor, $pattern, 50 - count($keys));
            $keys = [...$keys, ...$page];
        } while ($cursor !== '0' && count($keys) < 50 && microtime(true) < $until);
    } catch (ValueError) {
        return '<p class="bad">The search is too long, or the link is not valid.</p>';
    }
    $html = ephpm_kv_degraded() ? '<p class="fair">Keys may be missing: ' . e(ephpm_kv_degraded_reason()) . '</p>' : '';
    sort($keys, SORT_NATURAL);
    $html .= listing(array_map(key_row(...), $keys), $cursor === '0' ? 'No key matches.' : 'No key matches so far.');
    $next = e(http_build_query(['q' => $query, 'cursor' => $cursor]));
    return $html . ($cursor === '0' ? '' : "<p><a href=\"?$next#keys\">More keys</a></p>");
}

/** @return array<string, string> */
function key_row(string $key): array
{
    $ttl = ephpm_kv_ttl(substr($key, 0, 1024));
    return [
        'Key' => name($key),
        'Expires in' => [-2 => '–', -1 => 'never'][$ttl] ?? duration($ttl),
        'Owner' => $ttl === -2 ? '–' : e(ephpm_kv_owner($key)),
    ];
}
