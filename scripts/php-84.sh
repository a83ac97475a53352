#!/usr/bin/env bash
# Builds the module for PHP 8.4, which comes from packages of Debian 13: the first run unpacks them below target/php-8.4/.
# As root.
# Usage: php-84.sh [--without-module]
#   target/php-8.4/root          the unpacked packages
#   target/php-8.4/enter         runs a command in that root, with the repository, /proc and /dev mounted
#   target/php-8.4/modules       the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh build
. scripts/archive.sh
base=$PWD/target/php-8.4
root=$base/root

unpack() { # unpack FOLDER: extracts the packages without running their install scripts
    local packages=$base/packages
    archive_apt "$packages" deb trixie || return
    # An empty status file makes apt download every dependency.
    : >"$packages/status"
    apt+=(-o "Dir::State::status=$packages/status" -o "Dir::Cache::archives=$packages/archives" -o APT::Get::Download-Only=true)
    mkdir -p "$packages/archives/partial" "$1"
    apt-get "${apt[@]}" install -y --no-install-recommends php8.4-cli base-files bash coreutils libc-bin dash findutils grep sed &&
        (cd "$packages/archives" && apt-get "${apt[@]}" download php8.4-dev) &&
        find "$packages/archives" -name '*.deb' -exec dpkg-deb -x {} "$1" \; &&
        rm -r "$packages"
}

if [[ ! -d $root ]]; then
    # Status 75 means that this PHP is unavailable.
    ((EUID == 0)) || { echo 'php-84: chroot needs root' >&2; exit 75; }
    rm -rf "$base/new"
    unpack "$base/new" >&2 || exit 75
    # This step comes last, so that an interrupted run starts again.
    mv "$base/new" "$root"
fi

wrapper() { # wrapper NAME: writes stdin as a script, but only if it differs, because cargo checks the mtime
    local lines
    lines=$(printf '#!/bin/sh\n%s' "$(cat)")
    [[ -x $base/$1 && $(<"$base/$1") == "$lines" ]] && return
    printf '%s\n' "$lines" >"$base/$1"
    chmod +x "$base/$1"
}

mkdir -p "$root$PWD"
# The command gets its own mount namespace, so it leaves no mounts behind.
wrapper enter <<END
exec unshare --mount sh -ec '
    mount --bind "\$2" "\$1\$2"
    mount -t proc proc "\$1/proc"
    mount --rbind /dev "\$1/dev"
    root=\$1 folder=\$3
    shift 3
    exec chroot "\$root" sh -c "cd \"\\\$0\" && exec \"\\\$@\"" "\$folder" "\$@"' sh '$root' '$PWD' "\$PWD" "\$@"
END
wrapper php <<END
exec chroot '$root' php8.4 "\$@"
END
wrapper php-config <<END
chroot '$root' php-config8.4 "\$@" | sed 's#/usr/include#$root&#g'
END

[[ ${1:-} != --without-module ]] || exit 0
LTO=off PHP=$base/php PHP_CONFIG=$base/php-config CARGO_TARGET_DIR=$base/cargo scripts/build.sh "$base/modules/ephpm_kv.so"
