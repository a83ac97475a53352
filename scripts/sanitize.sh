#!/usr/bin/env bash
# Finds races and invalid accesses. Runs the tests of store, segment and wire with the thread and address sanitizers, and the
# phpt suite under valgrind. About half an hour, most of it to build the standard library twice.
set -euo pipefail
cd "$(dirname "$0")/.."
rustup component add rust-src
host=$(rustc -vV | sed -n 's/^host: //p')
# Allows the unstable sanitizer flags on a stable compiler.
export RUSTC_BOOTSTRAP=1 TSAN_OPTIONS=halt_on_error=1
for sanitizer in thread address; do
    with() {
        echo "== $sanitizer sanitizer: $*"
        # Runs one test at a time: the sanitizers miss the unmapping of a segment, and another test may reuse its address.
        RUSTFLAGS="-Zsanitizer=$sanitizer" CARGO_TARGET_DIR="target/sanitize-$sanitizer" \
            cargo test --locked --quiet -Zbuild-std --target "$host" "$@" --test-threads=1
    }
    with --package kv_store --lib --tests --
    with --package kv_net --lib -- wire
done
unset RUSTC_BOOTSTRAP
echo '== valgrind: the phpt suite'
PHPT_VALGRIND=1 PHPT_ALLOW_SKIP=1 scripts/phpt.sh
