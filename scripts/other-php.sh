#!/usr/bin/env bash
# Tests the module with another PHP than the system's, which the first run fetches. Ends with "N passed, N failed", or with
# status 75 if that PHP is unavailable.
# Usage: other-php.sh 84|85|zts [TEST...]    TEST selects files of php-tests/
set -euo pipefail
cd -P "$(dirname "$0")/.."
name=$1
shift
scripts/php-"$name".sh
case $name in
84)
    export PHP=php8.4 PHP_CONFIG=php-config8.4 PHPT_MODULES=$PWD/target/php-8.4/modules
    target/php-8.4/enter scripts/phpt.sh "$@"
    ;;
85)
    export PHP=$PWD/target/php-8.5/php/bin/php PHPT_MODULES=$PWD/target/php-8.5/modules
    export PHP_CONFIG=$PHP-config
    scripts/phpt.sh "$@"
    (($#)) || scripts/polyfill.sh
    ;;
zts) scripts/zts.sh "$@" ;;
esac
