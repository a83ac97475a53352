#!/usr/bin/env bash
# Builds the module for Debian's arm64 PHP, which runs under QEMU's user mode. Registers nothing with the kernel.
# Usage: php-arm64.sh
#   target/php-arm64/root        the unpacked packages
#   target/php-arm64/php         runs that PHP
#   target/php-arm64/modules     the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh arm64
. scripts/archive.sh
. scripts/cross.sh
base=$PWD/target/php-arm64

cross_rust "$base"
cross_arm64 "$base" 8.2
CARGO_PROFILE_RELEASE_LTO=off scripts/build.sh "$base/modules/ephpm_kv.so"
