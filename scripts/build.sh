#!/bin/sh
# Builds the module and puts it at a path. Usage: build.sh PATH [CARGO OPTION...]
# ext/ calls this script, also on Alpine: it needs only a POSIX shell.
#   PHP, PHP_CONFIG, CARGO_TARGET_DIR   for another PHP than the system's: one target directory for each
#   CARGO_BUILD_TARGET                  for another platform
#   EPHPM_KV_UNOPTIMISED=1              for the demo and for tests: the quickest build, of a slow module
set -eu
cd -P "$(dirname "$0")/.."
path=$1
shift
# Overrides any target folder in cargo's configuration.
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
target=$CARGO_TARGET_DIR
profile=release folder=release
if [ "${EPHPM_KV_UNOPTIMISED:-}" ]; then
    profile=dev folder=debug
    # This module stays on this machine, so it may link the system's zstd.
    if [ -z "${CARGO_BUILD_TARGET:-}" ] && pkg-config --exists libzstd 2>/dev/null; then
        export ZSTD_SYS_USE_PKG_CONFIG=1
    fi
fi
if [ ! -d "$target" ] && [ -d "target/$folder" ]; then
    # Reuses the main build: only crates that depend on PHP's headers compile again.
    mkdir -p "$target/$folder/deps"
    cp -a "target/$folder/.fingerprint" "target/$folder/build" "$target/$folder"
    cp -a "target/$folder"/deps/lib* "$target/$folder/deps"
fi
# RUSTFLAGS overrides the flags in .cargo/config.toml.
if [ "${RUSTFLAGS+set}" ]; then
    case ${CARGO_BUILD_TARGET:-$(rustc -vV)} in *-musl*) RUSTFLAGS="$RUSTFLAGS -C target-feature=-crt-static" ;; esac
fi
cargo build --profile "$profile" --lib --locked "$@"
mkdir -p "$(dirname "$path")"
# Replaces the file by a rename, because a PHP process may have the old one mapped.
cp "$target/${CARGO_BUILD_TARGET:-.}/$folder/libephpm_kv.so" "$path.new"
mv -f "$path.new" "$path"
