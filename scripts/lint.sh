#!/usr/bin/env bash
# Checks formatting, lints the PHP, shell and Rust files, and checks the syntax of every script.
set -euo pipefail
cd "$(dirname "$0")/.."
cargo fmt --all --check
cargo fmt --manifest-path tests/fuzz/Cargo.toml --check
cargo fmt --manifest-path tests/orders/Cargo.toml --all --check
# This takes seconds, and clippy can take minutes.
scripts/lint-scripts.sh
cargo clippy --profile test --locked --workspace --all-targets --features testing,porcupine -- -D warnings
# Only `make orders` runs these models, and their stand-ins for atomics must follow the store.
CARGO_TARGET_DIR=$PWD/target/orders cargo check --locked --tests --manifest-path tests/orders/Cargo.toml
while IFS= read -r -d '' file; do
    php -n -l "$file" >/dev/null || exit 1
done < <(find benches tests examples php php-tests \( -name '*.php' -o -name ephpm-kv \) -print0 2>/dev/null)
for file in scripts/*.sh .ci/run; do
    bash -n "$file"
done
# ext/ calls this one, also where there is no bash.
sh -n scripts/build.sh
tests/lint.sh
echo 'lint: clean'
