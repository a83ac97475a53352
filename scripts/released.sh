#!/usr/bin/env bash
# Builds the module of each release in packaging/releases.txt from the history, once. Prints the folder that has them as VERSION.so.
# With --optimised it also builds the last one as VERSION-optimised.so, of which many nodes fit on a small machine.
# Ends with status 75 if the history does not have the releases.
set -euo pipefail
cd -P "$(dirname "$0")/.."
. scripts/cache.sh
lock_cache released
folder=$cache/released/php-$("${PHP_CONFIG:-php-config}" --version)
work=$PWD/target/released

build() { # build NAME COMMIT LEVEL: the level of optimisation of the release's own crates
    local setting options=() today=${CARGO_TARGET_DIR:-target}/debug
    [[ ! -f $folder/$1.so ]] || return 0
    if [[ ! -e .git ]] || ! git cat-file -e "$2^{commit}" 2>/dev/null; then
        echo "released: commit $2 is not in the history (a source archive or a shallow clone)" >&2
        exit 75
    fi
    # Uses a separate target folder, because all versions give their library the same name.
    if [[ ! -d $work/target && -d $today/deps ]]; then
        mkdir -p "$work/target/debug/deps"
        cp -a "$today"/{.fingerprint,build} "$work/target/debug"
        find "$today/deps" -name 'lib*' ! -name 'libephpm_kv*' ! -name 'libkv_*' -exec cp -a -t "$work/target/debug/deps" {} +
    fi
    mkdir -p "$work/$1" "$folder"
    git archive "$2" | tar -x -C "$work/$1"
    # Today's tests build their dependencies like this, so cargo reuses them.
    for setting in "opt-level=$3" debug=false debug-assertions=false overflow-checks=false incremental=false 'lto="off"' \
        'package."*".opt-level=1'; do
        options+=(--config "profile.dev.$setting")
    done
    CARGO_TARGET_DIR=$work/target cargo build --manifest-path "$work/$1/Cargo.toml" --lib --locked "${options[@]}"
    cp "$work/target/debug/libephpm_kv.so" "$folder/new"
    mv "$folder/new" "$folder/$1.so"
}

rm -rf "$work"
while read -r -u 3 version commit _; do
    build "$version" "$commit" 0
    last=("$version-optimised" "$commit")
done 3< <(grep '^[0-9]' packaging/releases.txt)
if [[ ${1:-} == --optimised ]]; then
    build "${last[@]}" 2
fi
rm -rf "$work"
echo "$folder"
