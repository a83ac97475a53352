#!/bin/sh
# Builds the module and puts it at a path. Usage: build.sh PATH [CARGO OPTION...]
# ext/ calls this script, also on Alpine: it needs only a POSIX shell.
#   PHP, PHP_CONFIG, CARGO_TARGET_DIR   for another PHP than the system's: one target directory for each
#   CARGO_BUILD_TARGET                  for another platform
#   LTO=off                             for tests with another PHP: the link does not optimise all crates again
#   MODULE_OPT_LEVEL=0                  for the same tests: the extension's own crate is not optimised
set -eu
cd -P "$(dirname "$0")/.."
path=$1
shift
# Overrides any target folder in cargo's configuration.
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
target=$CARGO_TARGET_DIR
if [ ! -d "$target" ] && [ -d target/release ]; then
    # Reuses the main build: only crates that depend on PHP's headers compile again.
    mkdir -p "$target/release/deps"
    cp -a target/release/.fingerprint target/release/build "$target/release"
    cp -a target/release/deps/lib* "$target/release/deps"
fi
# RUSTFLAGS overrides the flags in .cargo/config.toml.
if [ "${RUSTFLAGS+set}" ]; then
    RUSTFLAGS="$RUSTFLAGS -C embed-bitcode=yes"
    case ${CARGO_BUILD_TARGET:-$(rustc -vV)} in *-musl*) RUSTFLAGS="$RUSTFLAGS -C target-feature=-crt-static" ;; esac
fi
cargo rustc --release --lib --crate-type cdylib --locked "$@" -- -C lto="${LTO:-fat}" ${MODULE_OPT_LEVEL:+-C "opt-level=$MODULE_OPT_LEVEL"}
mkdir -p "$(dirname "$path")"
# Replaces the file by a rename, because a PHP process may have the old one mapped.
cp "$target/${CARGO_BUILD_TARGET:-.}/release/libephpm_kv.so" "$path.new"
mv -f "$path.new" "$path"
