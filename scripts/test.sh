#!/usr/bin/env bash
# Runs tests and ends with one line "N passed, N failed". Usage: test.sh all|only WORD|check|module|simulation|chaos|soak
# Fails if a test fails, a suite cannot start or no test runs.
#   target/testing-modules/ephpm_kv.so   the module for the Rust tests, with assertions and fault injection
#   target/released/ephpm_kv.so          the released module, for a cluster of two versions
#   target/tests/NAME.log                the output of a background suite
set -uo pipefail
cd -P "$(dirname "$0")/.."
# Overrides any target folder in cargo's configuration.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
logs=target/tests
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$work"' EXIT
. scripts/results.sh
# The servers of the tests write their snapshots here.
export STATE_DIRECTORY=$work/state

# Dependencies are compiled once, for the module and for the tests.
options=(--config .config/cargo-tests.toml --release --locked --features testing)
nextest() { # runs the installed nextest, or else conda-forge's
    if cargo nextest --version >/dev/null 2>&1; then
        cargo nextest "$@"
    else
        scripts/conda.sh target/conda/nextest cargo-nextest && target/conda/nextest/bin/cargo-nextest nextest "$@"
    fi
}

build() { # builds the Rust tests and their module
    cargo test "${options[@]}" --lib --tests --no-run || exit
    mkdir -p target/testing-modules
    cp "$CARGO_TARGET_DIR/release/deps/libephpm_kv.so" target/testing-modules/new
    mv -f target/testing-modules/{new,ephpm_kv.so}
    # Some tests load the module as another user, which may lack access to the repository.
    chmod 755 "$work"
    cp target/testing-modules/ephpm_kv.so "$work"
    export EPHPM_KV_TEST_MODULE=$work/ephpm_kv.so
}

rust() { # rust NAME NEXTEST-OPTION...
    local name=$1
    shift
    nextest run "${options[@]}" "$@" 2>&1 | tee "$work/log"
    add_log "$name" "${PIPESTATUS[0]}" "$work/log"
}

beside() { # beside NAME COMMAND...: starts a background suite; `finish NAME` waits for it and counts its tests
    mkdir -p "$logs"
    "${@:2}" >"$logs/$1.log" 2>&1 &
    running[$1]=$!
}
declare -A running
finish() {
    wait "${running[$1]}"
    local status=$?
    if ((status == 75)); then
        echo "$1: skipped because this PHP is unavailable" >&2
        return
    fi
    echo "== $1"
    cat "$logs/$1.log"
    add_log "$1" "$status" "$logs/$1.log"
}

prepare() { # builds the Rust tests, and sets the nextest options `own` and `without`
    build
    scripts/released.sh
    case $? in
    0) without=() ;;
    75) without=(-E 'not (test(/^released::|the_released_module/))') ;;
    *) exit 1 ;;
    esac
    own=()
    if ((EUID == 0)) && scripts/alone.sh true 2>/dev/null; then
        # Each test gets its own network and PID namespaces, so that tests run in parallel.
        export "CARGO_TARGET_$(rustc -vV | sed -n 's/^host: //p' | tr a-z- A-Z_)_RUNNER=$PWD/scripts/alone.sh"
        own=(--profile alone)
    fi
}

case "${1:-all}" in
all)
    prepare
    # Builds the modules for the other PHPs at low priority while the tests run.
    others=(84 85 zts)
    beside modules nice -n 19 sh -c 'for name; do scripts/php-$name.sh; done' sh "${others[@]}"
    rust tests --lib --tests "${own[@]}" "${without[@]}"
    wait "${running[modules]}"
    names=()
    for name in "${others[@]}"; do
        beside "php-$name" scripts/other-php.sh "$name"
        names+=("php-$name")
    done
    beside phpt scripts/phpt.sh
    beside library scripts/library.sh
    for name in phpt library "${names[@]}"; do
        finish "$name"
    done
    ((${#without[@]} == 0)) || echo 'released: the history does not have the release, so its test was left out' >&2
    ;;
only)
    prepare
    rust tests --lib --tests "${own[@]}" "${without[@]}" -- "$2"
    ;;
check)
    beside phpt scripts/phpt.sh
    # The simulation takes as long as all the rest.
    rust units --lib -E 'not test(/^node::simulation/)'
    finish phpt
    ;;
module)
    build
    exit
    ;;
simulation)
    # Uses cargo test to avoid nextest's time limits.
    cargo test "${options[@]}" ${EPHPM_KV_SIM_FEW_SLOTS:+--features few-slots} --lib node::simulation::whatever -- --nocapture
    exit
    ;;
chaos)
    build
    export EPHPM_KV_CHAOS_ROUNDS=${EPHPM_KV_CHAOS_ROUNDS:-3}
    rust hosts --test chaos --no-capture --run-ignored only
    export EPHPM_KV_TEST_SECONDS=${EPHPM_KV_TEST_SECONDS:-20} EPHPM_KV_TEST_CALLS=${EPHPM_KV_TEST_CALLS:-200000}
    export EPHPM_KV_KILLS=${EPHPM_KV_KILLS:-1000} EPHPM_KV_RELOADS=${EPHPM_KV_RELOADS:-100} EPHPM_KV_STOPS=${EPHPM_KV_STOPS:-50}
    for ((round = 1; round <= EPHPM_KV_CHAOS_ROUNDS; round++)); do
        echo "round $round"
        rust chaos --test cluster --test fpm --test servers --no-capture -- failover_after_kill timeout_safety gossip_partition \
            fork_and_exit restart_and_takeover one_count create_with_expiry kill_storm reload graceful_shutdown restart:: \
            recycled_workers graceful_restarts
    done
    ;;
soak)
    build
    rust soak --test cluster --no-capture --run-ignored only -- soak
    ;;
*)
    echo "usage: $0 all|only WORD|check|module|simulation|chaos|soak" >&2
    exit 2
    ;;
esac

summary
