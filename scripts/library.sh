#!/usr/bin/env bash
# Runs php/tests/ with PHPUnit, once with the built module and once with the polyfill, and the polyfill through tests/phpt/.
# Builds nothing. Ends with "N passed, N failed".
set -uo pipefail
cd "$(dirname "$0")/.."
report=$(mktemp)
trap 'rm -f "$report"' EXIT
passed=0
failed=0

add() { # add STATUS PASSED FAILED: a run that failed without a failed test counts as one failure, as does one without tests
    local status=$1 good=${2:-0} bad=${3:-0}
    ((bad > 0 || status == 0 && good > 0)) || bad=1
    passed=$((passed + good))
    failed=$((failed + bad))
}
count() { # The outermost suite sums up the others.
    sed -nE "0,/<testsuite /s/.*<testsuite .* $1=\"([0-9]+)\".*/\1/p" "$report"
}
library() { # library OPTION...: PHPUnit in a PHP with these options
    local status bad
    : >"$report"
    php "$@" -d display_errors=stderr "$(command -v phpunit)" --no-configuration --do-not-cache-result \
        --bootstrap php/tests/autoload.php --log-junit "$report" php/tests
    status=$?
    bad=$(($(count errors) + $(count failures) + $(count skipped)))
    add "$status" "$(($(count tests) - bad))" "$bad"
}

library -d extension="$PWD/modules/ephpm_kv.so"
library
scripts/polyfill.sh 2>&1 | sed 's/^/polyfill: /' | tee "$report"
status=${PIPESTATUS[0]}
read -r good bad < <(sed -nE 's/^polyfill: ([0-9]+) passed, ([0-9]+) failed.*/\1 \2/p' "$report")
add "$status" "${good:-0}" "${bad:-0}"
echo "$passed passed, $failed failed"
((failed == 0))
