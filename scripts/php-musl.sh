#!/usr/bin/env bash
# Builds a small PHP against musl, Alpine's C library, from Debian's source package. Then builds the module for it.
# Usage: php-musl.sh
#   target/php-musl/php          the PHP
#   target/php-musl/modules      the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh musl
. scripts/archive.sh
. scripts/cross.sh
base=$PWD/target/php-musl

cross_rust "$base"
cross_musl "$base" 8.2
# This build tests the C library. Without optimisation it takes a fraction of the time.
export EPHPM_KV_UNOPTIMISED=1

# The build takes a user's steps in a copy of ext/, with the programs of Alpine: BusyBox and no bash.
rm -rf "$base/bin" "$base/source"
mkdir "$base/bin" "$base/source"
for program in autoconf autoheader autom4te make m4 perl install cc musl-gcc x86_64-linux-gnu-gcc as ld ar clang; do
    ln -s "$(command -v "$program")" "$base/bin"
done
for program in $(busybox --list); do
    [[ -e $base/bin/$program ]] || ln -s "$(command -v busybox)" "$base/bin/$program"
done
ln -s "$PWD"/{Cargo.toml,Cargo.lock,build.rs,crates,php,scripts,src} "$base/source"
install -D -t "$base/source/ext" ext/config.m4 ext/Makefile.frag
cd "$base/source/ext"
ln -s "$CARGO_TARGET_DIR" target
export PATH=$base/bin:$base/php/bin CONFIG_SHELL=$base/bin/sh
{ phpize && ./configure --with-rust="$OLDPWD/target/cross/rust/bin" CC=musl-gcc; } >log 2>&1 || {
    tail -n 20 log >&2
    exit 1
}
make --silent install EXTENSION_DIR="$base/modules" BINDIR="$base/php/bin"
