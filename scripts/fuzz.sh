#!/usr/bin/env bash
# Fuzzes every decoder, two at a time, for EPHPM_KV_FUZZ_SECONDS (600) each.
# Those in Rust run with the address sanitizer. Their failing inputs go to tests/fuzz/artifacts/, new ones to tests/fuzz/target/corpus/.
# The parsers of `ephpm-kv import` are in PHP, and get random damage from new seeds.
set -euo pipefail
cd "$(dirname "$0")/../tests/fuzz"
command -v cargo-fuzz >/dev/null || cargo install cargo-fuzz --locked
# Allows the unstable sanitizer flags on a stable compiler.
export RUSTC_BOOTSTRAP=1 seconds=${EPHPM_KV_FUZZ_SECONDS:-600}

fuzz_rust() { # fuzz_rust TARGET: prints the number of runs
    mkdir -p "target/corpus/$1"
    cargo fuzz run --fuzz-dir "$PWD" "$1" "target/corpus/$1" "corpus/$1" --strip-dead-code=true -- \
        -max_total_time="$seconds" -max_len=2048 -print_final_stats=1 >"target/$1.log" 2>&1 || return
    echo "$(sed -n 's/^stat::number_of_executed_units: *//p' "target/$1.log") runs"
}
fuzz_php() { # fuzz_php TARGET: prints the number of seeds
    local seeds seed end=$((SECONDS + seconds))
    for ((seeds = 0; SECONDS < end; seeds++)); do
        seed=$SRANDOM
        EPHPM_KV_SEED=$seed timeout --foreground --verbose 60 phpunit --no-configuration --do-not-cache-result \
            --bootstrap ../../php/tests/autoload.php ../../php/tests/DamagedImportTest.php >"target/$1.log" 2>&1 || {
            echo "EPHPM_KV_SEED=$seed make library repeats this" >>"target/$1.log"
            return 1
        }
    done
    echo "$seeds seeds"
}
fuzz() { # fuzz rust|php TARGET
    local amount
    if amount=$("fuzz_$1" "$2"); then
        echo "$2: $amount, nothing found"
    else
        tail -n 40 "target/$2.log" >&2
        echo "$2: see tests/fuzz/target/$2.log" >&2
        return 1
    fi
}
export -f fuzz fuzz_rust fuzz_php
mkdir -p target
cargo fuzz build --fuzz-dir "$PWD" --strip-dead-code=true
{
    echo php import
    cargo fuzz list --fuzz-dir "$PWD" | grep . | sed 's/^/rust /'
} | xargs -P 2 -L 1 bash -c 'fuzz "$@"' bash
