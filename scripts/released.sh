#!/usr/bin/env bash
# Builds the released modules from the history, once: target/released/VERSION/ephpm_kv.so.
# With --optimised it also builds 0.3.0-optimised, of which many nodes fit on a small machine.
# Ends with status 75 if the history does not have the releases.
set -euo pipefail
cd -P "$(dirname "$0")/.."
work=$PWD/target/released/work

build() { # build VERSION COMMIT CRATE...: these crates of its workspace are not optimised
    local dir=target/released/$1 built crate unoptimised=() today=${CARGO_TARGET_DIR:-target}/release
    built="$2 for PHP $("${PHP_CONFIG:-php-config}" --version)"
    if [[ -f $dir/ephpm_kv.so && -f $dir/built && $(<"$dir/built") == "$built" ]]; then
        return
    fi
    if [[ ! -e .git ]] || ! git cat-file -e "$2^{commit}" 2>/dev/null; then
        echo "released: commit $2 is not in the history (a source archive or a shallow clone)" >&2
        exit 75
    fi
    # Uses a separate target folder, because all versions give their library the same name.
    if [[ ! -d $work/target && -d $today/deps ]]; then
        mkdir -p "$work/target/release/deps"
        cp -a "$today"/{.fingerprint,build} "$work/target/release"
        find "$today/deps" -name 'lib*' ! -name 'libephpm_kv*' ! -name 'libkv_*' -exec cp -a -t "$work/target/release/deps" {} +
    fi
    mkdir -p "$work/$1" "$dir"
    git archive "$2" | tar -x -C "$work/$1"
    # The current flags and profile let cargo reuse the dependencies. Most tests need no optimised module.
    for crate in "${@:3}"; do
        unoptimised+=(--config "profile.release.package.$crate.opt-level=0")
    done
    CARGO_TARGET_DIR=$work/target cargo rustc --manifest-path "$work/$1/Cargo.toml" --release --lib --crate-type cdylib --locked \
        --config 'profile.release.lto="off"' "${unoptimised[@]}"
    cp "$work/target/release/libephpm_kv.so" "$dir/ephpm_kv.so"
    echo "$built" >"$dir/built"
}

rm -rf "$work"
build 0.1.0 4a695ef ephpm_kv
build 0.2.0 4ec9af8 ephpm_kv
build 0.3.0 6119ed6 ephpm_kv kv_net kv_node kv_request_limits kv_store
build 0.4.0 9b96739a ephpm_kv kv_net kv_node kv_request_limits kv_store
if [[ ${1:-} == --optimised ]]; then
    build 0.3.0-optimised 6119ed6 ephpm_kv kv_request_limits
fi
rm -rf "$work"
