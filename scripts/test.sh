#!/usr/bin/env bash
# Runs tests and ends with one line "N passed, N failed", and ", N skipped" if this machine cannot run some.
# Usage: test.sh quick|all|times|crate NAME|only WORD|check|module|simulation|election|chaos|soak [WORD]
# Fails if a test fails, a suite cannot start or no test runs.
#   target/testing-modules/ephpm_kv.so   the module of the tests, with assertions and fault injection
#   target/tests/NAME.log                the output of a background suite
#   target/tests/costs.txt               the processor time of each Rust test, in milliseconds (as root)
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

wrapper=(--config "build.rustc-workspace-wrapper='$PWD/scripts/rustc-for-tests.sh'")
packages=(--locked --workspace --exclude kv_benches --features testing)
long_series=(--cargo-profile simulation --locked --package kv_simulation)
# Sets of slots are faster with the vector and bit instructions of newer processors.
! grep -qw avx2 /proc/cpuinfo || long_series+=(--config "target.'cfg(unix)'.rustflags=['-Ctarget-cpu=x86-64-v3']")

nextest() { # runs the installed nextest, or else conda-forge's
    if cargo nextest --version >/dev/null 2>&1; then
        cargo nextest "$@"
    else
        scripts/conda.sh target/conda/nextest cargo-nextest && target/conda/nextest/bin/cargo-nextest nextest "$@"
    fi
}

# Builds tests with these options of cargo, and sets `built`. With it nextest runs them without cargo, which may be busy.
list_tests() {
    nextest list "${wrapper[@]}" "$@" --list-type binaries-only --message-format json >"$work/binaries.json" || exit
    cargo metadata --locked --format-version 1 >"$work/metadata.json" || exit
    built=(--binaries-metadata "$work/binaries.json" --cargo-metadata "$work/metadata.json")
}

build() { # builds all Rust tests and their module
    cargo build "${wrapper[@]}" --profile test "${packages[@]}" --lib --tests || exit
    mkdir -p target/testing-modules
    cp "$CARGO_TARGET_DIR/debug/libephpm_kv.so" target/testing-modules/new
    mv -f target/testing-modules/{new,ephpm_kv.so}
    # Some tests load the module as another user, which may lack access to the repository.
    chmod 755 "$work"
    cp target/testing-modules/ephpm_kv.so "$work"
    export EPHPM_KV_TEST_MODULE=$work/ephpm_kv.so
    list_tests "${packages[@]}" --lib --tests
}

# The tests that this machine cannot run, and nextest's profile.
impossible='none()'
own=()
((EUID == 0)) || impossible+=' + test(/_as_root$/)'
[ -w /sys/fs/cgroup/cpu/tasks ] || { [ -w /sys/fs/cgroup ] && grep -qsw cpu /sys/fs/cgroup/cgroup.subtree_control; } ||
    impossible+=' + test(/_in_a_cpu_cgroup$/)'
use_namespaces() { # gives each test its own network and PID namespaces, so that tests run in parallel
    if ((EUID == 0)) && scripts/alone.sh true 2>/dev/null; then
        export "CARGO_TARGET_$(rustc -vV | sed -n 's/^host: //p' | tr a-z- A-Z_)_RUNNER=$PWD/scripts/alone.sh"
        own=(--profile alone)
        mkdir -p "$logs"
        export EPHPM_KV_TEST_COSTS=$PWD/$logs/costs.txt
        : >"$EPHPM_KV_TEST_COSTS"
    else
        impossible+=' + test(/_in_namespaces$/)'
    fi
}
# These tests load a released module.
with_releases='test(/^released::|released_module/)'
build_released() { # build_released [OPTION]
    local folder
    folder=$(scripts/released.sh "$@")
    case $? in
    0) cp -r "$folder" "$work/released" && export EPHPM_KV_TEST_RELEASED=$work/released ;;
    75) impossible+=" + $with_releases" ;;
    *) exit 1 ;;
    esac
}

names() { # names FILTER: prints the built tests that the filter picks
    nextest list "${built[@]}" -E "$1" --message-format json 2>/dev/null |
        grep -oE '"[a-z0-9_:]+":\{[^{}]*"filter-match":\{"status":"matches"' | cut -d '"' -f 2
}

rust() { # rust FILTER NEXTEST-OPTION...: runs the built tests that the filter picks, and names those that it skips
    local filter=$1 name
    shift
    while read -r name; do
        skip "$name"
    done < <(names "($filter) & ($impossible)")
    nextest run "${built[@]}" -E "($filter) - ($impossible)" "$@" 2>&1 | tee "$work/log"
    add_log nextest "${PIPESTATUS[0]}" "$work/log"
}

declare -A running
beside() { # beside NAME COMMAND...: starts a background suite; `finish NAME` waits for it and counts its tests
    mkdir -p "$logs"
    "${@:2}" >"$logs/$1.log" 2>&1 &
    running[$1]=$!
}
niced() { # niced NICENESS COMMAND...: `nice` for a function, in the subshell of `beside`
    renice -n "$1" -p "$BASHPID" >/dev/null
    "${@:2}"
}
await() { # await NAME: waits for a background step that has no tests, and exits if it has failed
    wait "${running[$1]}" || {
        cat "$logs/$1.log" >&2
        exit 1
    }
}
finish() {
    wait "${running[$1]}"
    local status=$?
    if ((status == 75)); then
        tail -n 5 "$logs/$1.log"
        skip "$1: this PHP is unavailable"
        return
    fi
    echo "== $1"
    cat "$logs/$1.log"
    add_log "$1" "$status" "$logs/$1.log"
}

quickly() { # quickly CARGO-OPTION...: builds and runs only those tests
    list_tests --locked "$@"
    rust 'all()'
}
quickly_with_phpt() { # quickly_with_phpt FILTER
    build
    PHPT_MODULES=$work beside phpt scripts/phpt.sh
    rust "$1"
    finish phpt
}

others=(84 85 86 zts)
build_for_other_phps() { # a failure shows again in the suite of that PHP
    local name
    # The modules of the other PHPs reuse this build.
    make --no-print-directory target/demo/ephpm_kv.so
    for name in "${others[@]}"; do
        scripts/other-php.sh "$name" --build-only
    done
    true
}

# Most tests wait for timers, so those that only compute run beside them. The lowest priority would starve on a busy machine.
computing='package(kv_simulation) + binary(fuzz)'
run_rust() { # run_rust FILTER: the tests that only compute go on as the suite `simulation`
    use_namespaces
    beside simulation niced 5 nextest run "${built[@]}" --profile computing -E "$computing"
    rust "($1) - ($computing)" "${own[@]}"
}
start_php_suites() { # start_php_suites FOLDER: with the module in that folder
    PHPT_MODULES=$1 beside phpt scripts/phpt.sh
    PHPT_MODULES=$1 EPHPM_KV_SO=$1/ephpm_kv.so beside library scripts/library.sh
}
finish_all() { # finish_all NAME...
    local name
    for name; do
        finish "$name"
    done
    # A reader of a long log begins at its end.
    for name; do
        grep -E -A 8 '^([a-z]+: )?(--- .*\.diff$|FAIL(ED)? |BORK |[0-9]+\) )' "$logs/$name.log" | cut -c 1-300 | sed "s/^/failed in $name: /"
    done
}

case "${1:-quick}" in
quick)
    beside tools scripts/setup.sh test
    build
    await tools
    run_rust "not $with_releases"
    start_php_suites "$work"
    finish_all phpt library simulation
    ;;
all)
    export EPHPM_KV_TEST_FULL=1
    build
    build_released
    beside modules niced 10 build_for_other_phps
    run_rust 'all()'
    await modules
    start_php_suites "$PWD/modules"
    finish_all phpt library
    beside dependencies scripts/dependencies.sh
    for name in "${others[@]}"; do
        beside "php-$name" scripts/other-php.sh "$name"
    done
    finish_all "${others[@]/#/php-}" dependencies simulation
    ;;
times)
    build
    use_namespaces
    # One at a time, and only the modules that measure a time.
    modules=$(grep -rlE '(assert_in_time|checks_times|retry_after_stalls|await_changed_limit)\(' tests/{cluster,containers,fpm,servers} |
        cut -d / -f 3 | sed 's/\.rs$//' | sort -u | paste -sd '|')
    EPHPM_KV_TEST_TIMES=1 rust "package(kv_tests) & test(/^($modules)::|^a_short_run_/) - $with_releases" --no-capture
    ;;
crate)
    case $2 in
    extension) quickly_with_phpt 'package(ephpm_kv)' ;;
    *) quickly --package "kv_$2" ;;
    esac
    ;;
only)
    build
    # nextest refuses a filter that names no test program.
    filter="test(~$2)"
    if [ -f "tests/$2/main.rs" ] || [ -f "tests/$2.rs" ] || [ -d "crates/$2" ]; then
        filter+=" + binary_id(/$2/)"
    fi
    [[ -z $(names "($filter) & $with_releases") ]] || build_released
    use_namespaces
    rust "$filter" "${own[@]}"
    ;;
check)
    # The simulation takes longer than all the rest.
    quickly_with_phpt '(kind(lib) + kind(cdylib)) - package(kv_simulation)'
    ;;
module)
    build
    exit
    ;;
simulation)
    export EPHPM_KV_TEST_FULL=1
    list_tests "${long_series[@]}" --lib ${EPHPM_KV_SIM_FEW_SLOTS:+--features few-slots}
    rust "test(~${EPHPM_KV_SIM_TEST:-whatever_breaks_the_sums_are_exact})" --profile endless --no-capture --run-ignored all
    ;;
election)
    export EPHPM_KV_TEST_FULL=1
    list_tests "${long_series[@]}" --test model
    rust 'all()' --profile endless --no-capture --run-ignored all
    ;;
chaos)
    export EPHPM_KV_TEST_FULL=1
    packages+=(--features porcupine)
    build
    export EPHPM_KV_CHAOS_ROUNDS=${EPHPM_KV_CHAOS_ROUNDS:-3}
    rust 'binary(chaos)' --no-capture --run-ignored only
    export EPHPM_KV_TEST_SECONDS=${EPHPM_KV_TEST_SECONDS:-20} EPHPM_KV_TEST_CALLS=${EPHPM_KV_TEST_CALLS:-200000}
    export EPHPM_KV_KILLS=${EPHPM_KV_KILLS:-1000} EPHPM_KV_RELOADS=${EPHPM_KV_RELOADS:-100} EPHPM_KV_STOPS=${EPHPM_KV_STOPS:-50}
    faults='failover_after_kill|timeout_safety|gossip_partition|fork_and_exit|restart_and_takeover|one_count|create_with_expiry'
    faults+='|kill_storm|reload|graceful_shutdown|restart::|recycled_workers|graceful_restarts'
    build_released
    use_namespaces
    for ((round = 1; round <= EPHPM_KV_CHAOS_ROUNDS; round++)); do
        echo "round $round"
        rust "(binary(cluster) + binary(fpm) + binary(servers)) & test(/$faults/)" --no-capture
    done
    ;;
soak)
    build
    build_released --optimised
    use_namespaces
    long='(binary(cluster) & test(/^soak/)) + (binary(fpm) & test(/^site::year::a_year|^fleet::/))'
    rust "($long) & test(/${2:-.}/)" --no-capture --run-ignored only
    ;;
*)
    echo "usage: $0 quick|all|times|crate NAME|only WORD|check|module|simulation|election|chaos|soak [WORD]" >&2
    exit 2
    ;;
esac

summary
