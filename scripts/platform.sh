#!/usr/bin/env bash
# Runs php-tests/ and tests/platforms/ on another platform, which the first run fetches. Ends with "N passed, N failed", or with
# status 75 if that platform is unavailable. Needs modules/ephpm_kv.so.
# Usage: platform.sh arm64|musl|gvisor
set -uo pipefail
cd -P "$(dirname "$0")/.."
. scripts/results.sh
name=$1
base=$PWD/target/php-$name
within=()
# The tests that read something in /proc which differs on the platform, with what that is.
declare -A impossible=()
case $name in
arm64)
    php=$base/php config=$base/php-config modules=$base/modules
    impossible=([disabled_cluster]='QEMU has a thread of its own' [runtime]='no title of a process' [signals]='QEMU masks signals itself')
    ;;
musl)
    php=$base/php/bin/php config=$base/php/bin/php-config modules=$base/modules
    impossible=([signals]='the mask of signals is that of glibc')
    ;;
gvisor)
    php=$(command -v php) config=php-config modules=$PWD/modules within=(scripts/gvisor.sh)
    impossible=([network_frame]='no peak of memory' [signals]='no mask of signals' [runtime]='no title of a process')
    ;;
*)
    echo "usage: $0 arm64|musl|gvisor" >&2
    exit 2
    ;;
esac
if [[ $name == gvisor ]]; then scripts/gvisor.sh true; else "scripts/php-$name.sh"; fi || exit

tests=()
for test in php-tests/*.phpt; do
    reason=${impossible[$(basename "$test" .phpt)]:-}
    if [[ $reason ]]; then skip "$test: $reason"; else tests+=("$test"); fi
done
mkdir -p target/tests
run_suite phpt "target/tests/$name-phpt.log" \
    "${within[@]}" env PHP="$php" PHP_CONFIG="$config" PHPT_MODULES="$modules" TEST_TIMEOUT=300 scripts/phpt.sh "${tests[@]}"
run_suite hosts "target/tests/$name-hosts.log" \
    "${within[@]}" php -n tests/platforms/run.php "$PWD/modules/ephpm_kv.so" "$php" "$modules/ephpm_kv.so"
summary
