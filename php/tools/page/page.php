<?php

// Answers the request with the whole page.

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

function serve(): void
{
    $nonce = base64_encode(random_bytes(12));
    header('Cache-Control: no-store');
    header('X-Content-Type-Options: nosniff');
    header('Referrer-Policy: no-referrer');
    header("Content-Security-Policy: default-src 'none'; style-src 'nonce-$nonce'; base-uri 'none'; "
        . "form-action 'self'; frame-ancestors 'none'");
    admit(PASSWORD_HASH, ALLOWED_ADDRESSES);
    $range = ['min_range' => 1, 'max_range' => 3600];
    $refresh = filter_var(parameter('refresh'), FILTER_VALIDATE_INT, ['options' => $range]);
    if ($refresh !== false) {
        header("Refresh: $refresh");
    }
    echo document($nonce);
}

function parameter(string $name): ?string
{
    $value = $_GET[$name] ?? null;
    return is_string($value) ? $value : null;
}

function document(string $nonce): string
{
    $info = function_exists('ephpm_kv_info') ? ephpm_kv_info() : null;
    if ($info === null || $info['state'] === 'disabled') {
        $report = $info === null ? 'missing: the extension is not loaded in this PHP' : "disabled: $info[reason]";
        $trouble = state_trouble($report, [($info['node_id'] ?? '') ?: 'this host']);
        [$title, $body] = [e($trouble->what), card($trouble)];
    } else {
        $facts = Facts::ofCluster(hasSettings: true);
        $troubles = troubles($facts);
        $isWell = $troubles === [] || $troubles[0]->level === Trouble::PAST;
        $title = $isWell ? 'No trouble' : e($troubles[0]->what);
        $body = ($isWell ? well_card($facts, $troubles ? 'now' : 'found') : '')
            . implode('', array_map(card(...), $troubles))
            . sections($facts);
    }
    $settings = $info === null ? '' : settings_section();
    $version = e($info['version'] ?? '');
    $host = e(($info['node_id'] ?? '') ?: php_uname('n'));
    [$style, $now] = [STYLE, date('Y-m-d H:i:s T')];
    return <<<HTML
        <!DOCTYPE html>
        <html lang="en">
        <head>
        <meta charset="utf-8">
        <meta name="viewport" content="width=device-width, initial-scale=1">
        <meta name="robots" content="noindex">
        <title>$title – ephpm_kv</title>
        <style nonce="$nonce">
        $style
        </style>
        </head>
        <body>
        <h1>ephpm_kv $version on $host</h1>
        $body$settings
        <footer>$now. Counts are since this host's segment was made.</footer>
        </body>
        </html>

        HTML;
}

function sections(Facts $facts): string
{
    return hosts_section($facts)
        . keys_section(parameter('q'), parameter('cursor') ?? '0')
        . clients_section()
        . rules_section()
        . memory_section($facts)
        . ($facts->info['clustered'] ? members_section($facts) : '')
        . operations_section($facts->samples)
        . remote_section($facts->samples)
        . faults_section($facts)
        . node_section($facts);
}

function well_card(Facts $facts, string $when): string
{
    $hosts = count($facts->hosts);
    $text = match (true) {
        !$facts->info['clustered'] => 'This host works alone: no cluster is configured.',
        $hosts === 1 => 'This host is the only one of its cluster.',
        default => "All $hosts hosts answer. Memory and snapshots are checked for this host only.",
    };
    return "<section class=\"card well\"><h2><span>No trouble $when</span></h2>\n<p>$text</p></section>\n";
}

function card(Trouble $it): string
{
    return "<section class=\"card $it->level\"><h2><span>" . ucfirst($it->level) . ':</span> ' . e($it->what) . '</h2>'
        . '<p>' . e($it->detail) . '</p><p><strong>What to do:</strong> ' . e($it->advice) . "</p></section>\n";
}
