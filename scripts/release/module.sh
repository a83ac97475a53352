#!/usr/bin/env bash
# Fetches one PHP, builds the module for it, and packs it. all.sh lists the names.
# Usage: module.sh NAME FOLDER
#   target/ready/NAME/      the module
#   target/ready/*/cargo    one build for each compiler: another PHP compiles only the crates that read its headers
set -euo pipefail
name=$1
out=$(realpath -e "$2")
cd -P "$(dirname "$0")/../.."
. scripts/archive.sh
. scripts/cross.sh
number=${name%%-*}
base=$PWD/target/ready/$name
module=$base/ephpm_kv.so
config=
export PHP PHP_CONFIG CARGO_TARGET_DIR=$PWD/target/ready/native/cargo

case $name in
8.2)
    # The Debian package has the same module.
    exec scripts/release/pack.sh modules/ephpm_kv.so "$out" php8.2
    ;;
8.3)
    PHP=$(command -v php8.3)
    config=$(command -v php-config8.3)
    ;;
8.4 | 8.6)
    scripts/php-debian.sh "$name" --without-module
    PHP=$PWD/target/php-$name/php
    ;;
8.5)
    scripts/php-85.sh --without-module
    PHP=$PWD/target/php-8.5/php/bin/php
    ;;
*-zts)
    # The tests' thread-safe PHP is a debug build, and its module loads in no other.
    scripts/setup.sh zts
    archive_php_build "$base" "$number" --enable-zts --disable-zend-signals
    PHP=$base/php/bin/php
    ;;
*-arm64 | *-musl)
    scripts/setup.sh "${name#*-}"
    cross_rust "$PWD/target/ready/cross"
    "cross_${name#*-}" "$base" "$number"
    ;;
esac
PHP_CONFIG=${config:-$PHP-config}
scripts/build.sh "$module"
scripts/release/pack.sh "$module" "$out" "$PHP"
