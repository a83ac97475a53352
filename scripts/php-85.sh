#!/usr/bin/env bash
# Builds the module for PHP 8.5.
# Usage: php-85.sh [--without-module]
#   target/php-8.5/php           that PHP, from conda-forge
#   target/php-8.5/modules       the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
base=$PWD/target/php-8.5
# Status 75 means that this PHP is unavailable.
scripts/conda.sh target/php-8.5/php 'php 8.5.*' || exit 75
[[ ${1:-} != --without-module ]] || exit 0
export EPHPM_KV_UNOPTIMISED=1 PHP=$base/php/bin/php PHP_CONFIG=$base/php/bin/php-config CARGO_TARGET_DIR=$base/cargo
scripts/build.sh "$base/modules/ephpm_kv.so"
