#!/usr/bin/env bash
# Builds the module for PHP 8.4, which comes from packages of Debian 13: the first run unpacks them in the cache.
# As root.
# Usage: php-84.sh [--without-module]
#   target/php-8.4/enter         runs a command among those packages, with the repository, /proc and /dev mounted
#   target/php-8.4/modules       the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh build
. scripts/archive.sh
. scripts/cache.sh
lock_cache php-8.4
base=$PWD/target/php-8.4
root=$cache/php-8.4

# Status 75 means that this PHP is unavailable.
[[ -d $root ]] || ((EUID == 0)) || { echo 'php-84: chroot needs root' >&2; exit 75; }
archive_unpack "$root" trixie "$(dpkg --print-architecture)" \
    'php8.4-cli base-files bash coreutils libc-bin dash findutils grep sed' php8.4-dev || exit 75

mkdir -p "$root$PWD" "$base"
# The command gets its own mount namespace, so it leaves no mounts behind.
wrapper "$base/enter" <<END
exec unshare --mount sh -ec '
    mount --bind "\$2" "\$1\$2"
    mount -t proc proc "\$1/proc"
    mount --rbind /dev "\$1/dev"
    root=\$1 folder=\$3
    shift 3
    exec chroot "\$root" sh -c "cd \"\\\$0\" && exec \"\\\$@\"" "\$folder" "\$@"' sh '$root' '$PWD' "\$PWD" "\$@"
END
wrapper "$base/php" <<END
exec chroot '$root' php8.4 "\$@"
END
wrapper "$base/php-config" <<END
chroot '$root' php-config8.4 "\$@" | sed 's#/usr/include#$root&#g'
END

[[ ${1:-} != --without-module ]] || exit 0
export EPHPM_KV_UNOPTIMISED=1 PHP=$base/php PHP_CONFIG=$base/php-config CARGO_TARGET_DIR=$base/cargo
scripts/build.sh "$base/modules/ephpm_kv.so"
