#!/usr/bin/env bash
# Runs php/tests/ with PHPUnit, once with the built module and once with the polyfill, and the polyfill through php-tests/.
# Builds nothing. Ends with "N passed, N failed".
# Usage: library.sh [FILTER]    with a FILTER, only the tests of php/tests/ whose names match
#   EPHPM_KV_SO   the module (default: modules/ephpm_kv.so)
set -uo pipefail
cd "$(dirname "$0")/.."
filter=${1:-}
report=$(mktemp)
trap 'rm -f "$report"' EXIT
. scripts/results.sh

count() { # The outermost suite sums up the others.
    sed -nE "0,/<testsuite /s/.*<testsuite .* $1=\"([0-9]+)\".*/\1/p" "$report"
}
library() { # library GROUP OPTION...: PHPUnit without the tests of that group, in a PHP with these options
    local status bad
    : >"$report"
    php "${@:2}" -d display_errors=stderr "$(command -v phpunit)" --no-configuration --do-not-cache-result \
        --bootstrap php/tests/autoload.php --exclude-group "$1$impossible" --log-junit "$report" \
        ${filter:+--filter "$filter"} php/tests
    status=$?
    bad=$(($(count errors) + $(count failures) + $(count skipped)))
    add_counts phpunit "$status" "$(($(count tests) - bad))" "$bad"
}

impossible=
if ! git cat-file -e '6119ed6^{commit}' 2>/dev/null; then
    impossible=,history
    [[ $filter ]] || skip 'the library of 0.3.0: it is not in the history (a source archive or a shallow clone)'
fi

library none -d extension="${EPHPM_KV_SO:-$PWD/modules/ephpm_kv.so}"
# These tests call only servers of their own, which have the module.
library servers
[[ $filter ]] || run_suite polyfill "$report" scripts/polyfill.sh
summary
