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
root=$base/root

read -r _ release < <(archive)
# Status 75 means that this PHP is unavailable.
archive_unpack "$root" "$release" arm64 php8.2-cli php8.2-dev && cross_rust "$base" || exit 75
# QEMU would follow this link out of the root.
ln -sfr "$root/lib/aarch64-linux-gnu/ld-linux-aarch64.so.1" "$root/lib/"

# PHP takes PHP_BINARY from its first argument, so the processes that it starts run under QEMU too.
wrapper "$base/php" <<END
exec qemu-aarch64 -L '$root' -0 '$base/php' '$root/usr/bin/php8.2' "\$@"
END
wrapper "$base/php-config" <<END
sh '$root/usr/bin/php-config8.2' "\$@" | sed 's#/usr/include#$root&#g'
END

export PHP=$base/php PHP_CONFIG=$base/php-config CARGO_BUILD_TARGET=aarch64-unknown-linux-gnu
export CC_aarch64_unknown_linux_gnu=aarch64-linux-gnu-gcc CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
export BINDGEN_EXTRA_CLANG_ARGS_aarch64_unknown_linux_gnu='-isystem /usr/aarch64-linux-gnu/include'
scripts/build.sh "$base/modules/ephpm_kv.so"
