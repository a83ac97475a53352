<?php
// Prints results, errors and warnings, one line each.

require_once __DIR__ . "/time.inc";

set_error_handler(function (int $level, string $message): void {
    echo error_reporting() & $level ? "Warning: $message\n" : "";
});

function show(mixed ...$results): void
{
    echo implode(" ", array_map(json_encode(...), $results)), "\n";
}

function attempt(callable ...$calls): void
{
    foreach ($calls as $call) {
        try {
            show($call());
        } catch (Throwable $error) {
            echo $error::class, ": ", $error->getMessage(), "\n";
        }
    }
}

/** Prints a function's part of ephpm_kv_outcomes_total. */
function outcomes(string $of): void
{
    preg_match_all("/^ephpm_kv_outcomes_total.of=\"$of\",outcome=\"(\w+)\". (\d+)$/m", ephpm_kv_metrics(), $found);
    echo http_build_query(array_combine($found[1], $found[2]), "", " "), "\n";
}
