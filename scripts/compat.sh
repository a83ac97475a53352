#!/usr/bin/env bash
# Runs the phpt suite and the library's tests of each release, from git, against today's module, library and polyfill.
# Fails unless they differ exactly as tests/compat/VERSION.txt says. Builds nothing. Ends with "N passed, N failed".
# Usage: compat.sh [--list-only] [VERSION...]
#   --list-only               compares the results of the last run with the lists again
#   EPHPM_KV_SO               the module (default: modules/ephpm_kv.so)
#   target/compat/VERSION/    the results, and found.txt: the list as it would have to be
set -euo pipefail
module=$(realpath -e "${EPHPM_KV_SO:-$(dirname "$0")/../modules/ephpm_kv.so}")
cd -P "$(dirname "$0")/.."
root=$PWD
. scripts/results.sh
declare -A commits
while read -r version commit _; do
    # The first release predates the promise that programs keep working.
    [[ $version == 0.1.0 ]] || commits[$version]=$commit
done < <(grep '^[0-9]' packaging/releases.txt)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Some tests load the module as another user.
chmod 755 "$work"
export STATE_DIRECTORY=$work/state

lay_out() { # lay_out COMMIT FOLDER: the tests and examples of the release, around today's product
    if [[ ! -e .git ]] || ! git cat-file -e "$1^{commit}" 2>/dev/null; then
        echo "compat: commit $1 is not in the history (a source archive or a shallow clone)" >&2
        exit 1
    fi
    mkdir -p "$2/modules"
    git archive "$1" | tar -x -C "$2"
    rm -rf "${2:?}"/php/{bin,src,stubs,tools,wordpress}
    cp -r php/{bin,src,stubs,tools,wordpress} "$2/php"
    cp "$module" "$2/modules/ephpm_kv.so"
    sed -i 's/^use PHPUnit\\Framework\\TestCase;/use Ephpm\\Kv\\Compat\\TestCase;/' "$2"/php/tests/*Test.php
    cp tests/compat/TestCase.php "$2"
    echo "<?php require 'php/tests/autoload.php'; require 'TestCase.php';" >"$2/bootstrap.php"
}

library() { # library RESULT OPTION...: PHPUnit in a PHP with these options
    php "${@:2}" -d display_errors=stderr "$(command -v phpunit)" --no-configuration --do-not-cache-result \
        --bootstrap bootstrap.php --log-junit "$1.xml" php/tests >"$1.log" 2>&1
    # PHP may crash after PHPUnit has written its results.
    (($? <= 2)) || rm -f "$1.xml"
}

run_suites() ( # run_suites FOLDER RESULTS
    # A test of 0.4.0 takes the library of 0.3.0 from the history.
    GIT_DIR=$(git rev-parse --absolute-git-dir)
    export GIT_DIR
    cd "$1"
    export EPHPM_KV_SO=$1/modules/ephpm_kv.so PHPT_MODULES=$1/modules
    # A listed difference fails its suite. The comparison judges that, and a suite that leaves no results.
    set +e
    TEST_PHP_JUNIT=$2/phpt.xml scripts/phpt.sh >"$2/phpt.log" 2>&1
    TEST_PHP_JUNIT=$2/phpt-polyfill.xml scripts/polyfill.sh >"$2/phpt-polyfill.log" 2>&1
    library "$2/library" -d extension="$EPHPM_KV_SO"
    library "$2/library-polyfill"
    true
)

runs=true
if [[ ${1:-} == --list-only ]]; then
    runs=false
    shift
fi
(($#)) || set -- "${!commits[@]}"
for version in "$@"; do
    commit=${commits[$version]:?"$version is none of ${!commits[*]}"}
    results=$root/target/compat/$version
    if "$runs"; then
        rm -rf "$results"
        mkdir -p "$results"
        lay_out "$commit" "$work/$version"
        run_suites "$work/$version" "$results"
    fi
    run_suite "$version" "$work/log" php tests/compat/compare.php "tests/compat/$version.txt" "$results" || exit
done
summary
