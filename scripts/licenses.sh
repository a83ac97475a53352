#!/usr/bin/env bash
# Prints the licenses of the module and of the libraries that it contains.
set -euo pipefail
cd "$(dirname "$0")/.."
cat LICENSE
printf '\nThe module contains these Rust libraries.\n'
cargo tree --locked -e normal,no-proc-macro --prefix none --format '{p} {l}' | sed '/^ephpm_kv /d; /^kv_/d; s/ (\*)$//' |
    sort -u | while read -r name number license; do
        source=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${number#v}")
        printf '\n=== %s %s: %s\n\n' "$name" "${number#v}" "$license"
        cat "${source[0]}"/LICENSE?MIT 2>/dev/null || cat "${source[0]}"/LICENSE* 2>/dev/null || true
    done | tr -d '\r'
