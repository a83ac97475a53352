#!/usr/bin/env bash
# Looks for races and wrong accesses: the tests of store, segment and wire with the thread and the address sanitizer, and the
# phpt suite under valgrind. About half an hour, most of it to build the standard library twice.
set -euo pipefail
cd "$(dirname "$0")/.."
rustup component add rust-src
host=$(rustc -vV | sed -n 's/^host: //p')
# The sanitizers' switches are still unstable; the compiler is not.
export RUSTC_BOOTSTRAP=1 TSAN_OPTIONS=halt_on_error=1
for sanitizer in thread address; do
    with() {
        echo "== $sanitizer sanitizer: $*"
        # One test at a time: how a segment is unmapped the sanitizers do not see, and another test's may lie there next.
        RUSTFLAGS="-Zsanitizer=$sanitizer" CARGO_TARGET_DIR="target/sanitize-$sanitizer" \
            cargo test --locked --quiet -Zbuild-std --target "$host" "$@" --test-threads=1
    }
    with --lib -- store segment wire record --skip simulation
    with --test 'store*' --
done
unset RUSTC_BOOTSTRAP
echo '== valgrind: the phpt suite'
PHPT_VALGRIND=1 PHPT_ALLOW_SKIP=1 scripts/phpt.sh
