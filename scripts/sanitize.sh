#!/usr/bin/env bash
# Finds races and invalid accesses. Runs the tests of store, segment and wire with the thread and address sanitizers, and the
# phpt suite under valgrind.
set -euo pipefail
cd "$(dirname "$0")/.."
rustup component add rust-src
host=$(rustc -vV | sed -n 's/^host: //p')
# Allows the unstable sanitizer flags on a stable compiler.
export RUSTC_BOOTSTRAP=1 TSAN_OPTIONS=halt_on_error=1
# A report must name its file and line.
export CARGO_PROFILE_TEST_DEBUG=line-tables-only
for sanitizer in thread address; do
    with() {
        echo "== $sanitizer sanitizer: $*"
        # Runs one test at a time: the sanitizers miss the unmapping of a segment, and another test may reuse its address.
        RUSTFLAGS="-Zsanitizer=$sanitizer" CARGO_TARGET_DIR="target/sanitize-$sanitizer" \
            cargo test --locked --quiet -Zbuild-std --target "$host" "$@" --test-threads=1
    }
    # A flood takes many minutes here. It has one thread, and smaller tests evict too.
    skipped=(--skip flood --skip rules_in_full_memory)
    programs='*'
    if [[ $sanitizer == thread ]]; then
        # A program or module that starts no thread has no race.
        programs=store
        while read -r file; do
            skipped+=(--skip "$(basename "$file" .rs)::")
        done < <(grep -L thread crates/store/tests/store/*.rs)
    fi
    with --package kv_store --lib --
    with --package kv_store --test "$programs" -- "${skipped[@]}"
    with --package kv_net --lib -- wire
done
unset RUSTC_BOOTSTRAP
echo '== valgrind: the phpt suite'
PHPT_VALGRIND=1 PHPT_ALLOW_SKIP=1 scripts/phpt.sh
