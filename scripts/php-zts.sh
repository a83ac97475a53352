#!/usr/bin/env bash
# Builds a thread-safe debug PHP from Debian's source package, once, and the module for it.
# Downloads from this machine's apt mirror and leaves the apt configuration unchanged.
# Usage: php-zts.sh [--without-module]
#   target/php-zts/php           the PHP, a link into the cache
#   target/php-zts/modules       the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh zts
. scripts/archive.sh
. scripts/cache.sh
lock_cache php-zts
base=$PWD/target/php-zts
root=$cache/php-zts
work=$root/work

built() { # PHP embeds its prefix, so a copy from another folder does not count
    [[ -x $root/php/bin/php && $("$root/php/bin/php-config" --prefix) -ef $root/php ]]
}

if ! built; then
    rm -rf "$work"
    mkdir -p "$work"
    # Status 75 means that this PHP is unavailable (no root for the packages, or no source archive).
    archive_php_source "$work" 8.2 || exit 75
    echo "Building PHP $version (thread-safe, debug); the log is $work/log" >&2
    prefix=$root/$version
    configure=(./configure --prefix="$prefix" --disable-all --enable-zts --enable-debug --disable-cgi --disable-phpdbg
        --enable-embed=shared --enable-filter --enable-pcntl --enable-posix --enable-session CFLAGS=-O0)
    # PHP compiles each file twice, for the library and for the program. The program can use the library's objects.
    once() { sed -i 's/^build_old_libs=yes/build_old_libs=no/' libtool && sed -i 's/:\.lo=\.o//g' Makefile; }
    (cd "$work/php" && "${configure[@]}" && once && make -j"$(nproc)" EXTRA_CFLAGS='-w -g1' && make install) >"$work/log" 2>&1 || {
        tail -n 20 "$work/log" >&2
        exit 1
    }
    # This step comes last, so that an interrupted build starts again.
    ln -sfn "$version" "$root/php"
    rm -rf "$work"
fi
mkdir -p "$base"
ln -sfn "$root/php" "$base/php"

[[ ${1:-} != --without-module ]] || exit 0
export EPHPM_KV_UNOPTIMISED=1 PHP=$root/php/bin/php PHP_CONFIG=$root/php/bin/php-config CARGO_TARGET_DIR=$base/cargo
scripts/build.sh "$base/modules/ephpm_kv.so"
