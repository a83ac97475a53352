#!/usr/bin/env bash
# Tests the module with another PHP than the system's, which the first run fetches. Ends with "N passed, N failed", or with
# status 75 if that PHP is unavailable.
# Usage: other-php.sh 84|85|86|zts [--build-only | TEST...]    TEST selects files of php-tests/
set -euo pipefail
cd -P "$(dirname "$0")/.."
name=$1
shift
base=$PWD/target/php-8.${name#8}
case $name in
84 | 86) scripts/php-debian.sh "8.${name#8}" ;;
*) scripts/php-"$name".sh ;;
esac
[[ ${1:-} != --build-only ]] || exit 0

not() { ! "$@"; }

library() { # its tests of frameworks, without the notices about this machine's PHPUnit, which is too old for that PHP
    local tests='Laravel|Symfony|SessionPair|Pool|Cache|Clear|HitRate|Kinds|LimitRequests|Locks|Races|Readers|Refusals'
    EPHPM_KV_SO=$base/modules/ephpm_kv.so PATH=$work:$PATH "$base/enter" scripts/library.sh \
        "/Tests.\w*($tests|Holders|Task|Turns)\w*::/" 2>&1 | sed 's#Deprecated: .* in /usr/local/share/php/.*##; /^$/d'
}

newest() { # php-fpm beside hosts of this machine's PHP, and the library with the newest frameworks
    # It lies in /tmp, which that PHP can see.
    work=$(mktemp -d -p /tmp)
    trap 'rm -r "$work"' EXIT
    cp "$(command -v phpunit)" "$work"
    set +e
    . scripts/results.sh
    run_suite phpt "$work/log" "$base/enter" scripts/phpt.sh
    OTHER_FPM=$base/php-fpm run_suite php-fpm "$work/log" \
        php -n tests/platforms/run.php "$PWD/target/demo/ephpm_kv.so" "$base/php" "$base/modules/ephpm_kv.so"
    run_suite library "$work/log" library
    check 'the library uses nothing deprecated' not grep -aE "Deprecated: .* in $PWD/php/(tests/../)?src/" "$work/log"
    summary
}

case $name in
84 | 86)
    export PHP=php8.${name#8} PHP_CONFIG=php-config8.${name#8} PHPT_MODULES=$base/modules TMPDIR=/tmp
    if [[ $name == 86 && $# == 0 ]]; then newest; else "$base/enter" scripts/phpt.sh "$@"; fi
    ;;
85)
    export PHP=$base/php/bin/php PHPT_MODULES=$base/modules
    export PHP_CONFIG=$PHP-config
    scripts/phpt.sh "$@"
    (($#)) || scripts/polyfill.sh
    ;;
zts) scripts/zts.sh "$@" ;;
esac
