#!/usr/bin/env bash
# Fuzzes every decoder, two at a time, for EPHPM_KV_FUZZ_SECONDS (600) each, with the address sanitizer.
# Writes failing inputs to tests/fuzz/artifacts/ and new inputs to tests/fuzz/target/corpus/.
set -euo pipefail
cd "$(dirname "$0")/../tests/fuzz"
command -v cargo-fuzz >/dev/null || cargo install cargo-fuzz --locked
# Allows the unstable sanitizer flags on a stable compiler.
export RUSTC_BOOTSTRAP=1 seconds=${EPHPM_KV_FUZZ_SECONDS:-600}

fuzz() {
    mkdir -p "target/corpus/$1"
    if cargo fuzz run --fuzz-dir "$PWD" "$1" "target/corpus/$1" "corpus/$1" --strip-dead-code=true -- \
        -max_total_time="$seconds" -max_len=2048 -print_final_stats=1 >"target/$1.log" 2>&1; then
        echo "$1: $(sed -n 's/^stat::number_of_executed_units: *//p' "target/$1.log") runs, nothing found"
    else
        tail -n 40 "target/$1.log" >&2
        echo "$1: see tests/fuzz/target/$1.log" >&2
        return 1
    fi
}
export -f fuzz
cargo fuzz build --fuzz-dir "$PWD" --strip-dead-code=true
cargo fuzz list --fuzz-dir "$PWD" | grep . | xargs -P 2 -I TARGET bash -c 'fuzz TARGET'
