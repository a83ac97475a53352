#!/bin/sh
# Runs php-tests/ (or the tests given as arguments) against the module with PHP's own run-tests.php.
# Builds nothing. Fails unless at least one test passed and every other one did too: run-tests.php itself succeeds
# when it finds nothing to run or skips everything.
#   PHP, PHP_CONFIG   the PHP to test (default: php, php-config)
#   PHPT_MODULES      the folder of its ephpm_kv.so (default: modules)
#   PHPT_ALLOW_SKIP   1: a skipped test is no failure
#   PHPT_JOBS         tests at a time (default 2)
#   TEST_TIMEOUT      seconds for one test (default 300)
#   PHPT_VALGRIND     1: run under valgrind, and fail if any process gets a report
set -u
cd -P "$(dirname "$0")/.." || exit 1

php=$(command -v "${PHP:-php}") || { echo "phpt: no PHP found" >&2; exit 1; }
config=${PHP_CONFIG:-php-config}
modules=${PHPT_MODULES:-$PWD/modules}
[ -f "$modules/ephpm_kv.so" ] || { echo "phpt: $modules/ephpm_kv.so is missing" >&2; exit 1; }

runner=
for candidate in "/usr/lib/php/$("$config" --phpapi)/build/run-tests.php" \
    "$("$config" --prefix)/lib/php/build/run-tests.php" \
    "$("$config" --lib-dir 2>/dev/null)/build/run-tests.php"; do
    [ -f "$candidate" ] && runner=$candidate && break
done
[ -n "$runner" ] || { echo "phpt: run-tests.php not found beside $config's build files" >&2; exit 1; }

[ $# -gt 0 ] || set -- php-tests
# run-tests.php writes beside the tests. Each run uses a copy, so that several PHPs can run at the same time.
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
ln -s "$PWD"/* "$work"
rm "$work/php-tests"
cp -r php-tests "$work" || exit 1
cd "$work" || exit 1
report=$work/report

tested=$php
mkdir valgrind
if [ "${PHPT_VALGRIND:-0}" = 1 ]; then
    # With the option -m of run-tests.php, each new process would erase the reports of those before it.
    # PCRE's JIT would cause false reports.
    tested=$work/php-in-valgrind
    cat >"$tested" <<END
#!/bin/sh
exec valgrind -q --vgdb=no --read-inline-info=no --trace-children=yes --log-file='$work/valgrind/%p' \\
    --trace-children-skip='*/sleep' --suppressions='$work/scripts/valgrind.supp' '$php' -d pcre.jit=0 "\$@"
END
    chmod +x "$tested"
    # A start of PHP takes seconds here, and some tests have fifty.
    export TEST_TIMEOUT="${TEST_TIMEOUT:-1200}" USE_ZEND_ALLOC=0 ZEND_DONT_UNLOAD_MODULES=1
fi

# Tests choose their sessions' ids, which PHP 8.6 rejects by default.
TEST_TIMEOUT=${TEST_TIMEOUT:-300} NO_INTERACTION=1 TEST_PHP_EXECUTABLE=$tested "$php" -n "$runner" -n -q -j"${PHPT_JOBS:-2}" \
    --no-color -d session.use_strict_mode=0 -d "extension_dir=$modules" "$@" >"$work/output" 2>&1
code=$?
# Each result follows a line of progress that ends with a carriage return.
tr '\r' '\n' <"$work/output" >"$report"
reported=$(grep -rl . valgrind | wc -l)
grep -rh . valgrind
grep -E '^(FAIL|BORK|SKIP|WARN|LEAK|XFAIL|XLEAK) ' "$report"
for test in "$@"; do
    for diff in "$test"/*.diff "${test%.phpt}.diff"; do
        if [ -f "$diff" ]; then echo "--- $diff"; cat "$diff"; echo; fi
    done
done

total() {
    sed -n "s/^Tests $1 *: *\([0-9][0-9]*\).*/\1/p" "$report" | head -n 1
}
passed=$(total passed); failed=$(total failed); skipped=$(total skipped); warned=$(total warned)
borked=$(grep -c '^BORK ' "$report")
failed=$((${failed:-0} + borked + reported + ${warned:-0}))
echo "${passed:-0} passed, $failed failed, ${skipped:-0} skipped"

[ "${passed:-0}" -gt 0 ] || { cat "$report"; echo "phpt: no test passed" >&2; exit 1; }
[ "$failed" -eq 0 ] && [ "$code" -eq 0 ] || exit 1
[ "${skipped:-0}" -eq 0 ] || [ "${PHPT_ALLOW_SKIP:-0}" = 1 ] || { echo "phpt: tests were skipped" >&2; exit 1; }
