#!/usr/bin/env bash
# Builds the released module from the history, once: target/released/ephpm_kv.so.
# Ends with status 75 if the history does not have the release.
set -euo pipefail
cd -P "$(dirname "$0")/.."
commit=4a695ef
dir=$PWD/target/released
built="$commit for PHP $("${PHP_CONFIG:-php-config}" --version)"
if [[ -f $dir/ephpm_kv.so && -f $dir/built && $(<"$dir/built") == "$built" ]]; then
    exit
fi
if [[ ! -e .git ]] || ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "released: commit $commit is not in the history (a source archive or a shallow clone)" >&2
    exit 75
fi
rm -rf "$dir"
mkdir -p "$dir/source" "$dir/target/release/deps"
git archive "$commit" | tar -x -C "$dir/source"
# Uses a separate target folder, because both versions give their library the same name.
today=${CARGO_TARGET_DIR:-target}/release
if [[ -d $today/deps ]]; then
    cp -a "$today"/{.fingerprint,build} "$dir/target/release"
    find "$today/deps" -name 'lib*' ! -name 'libephpm_kv*' -exec cp -a -t "$dir/target/release/deps" {} +
fi
# The current flags and profile let cargo reuse the dependencies. The test needs no optimised module.
CARGO_TARGET_DIR=$dir/target cargo rustc --manifest-path "$dir/source/Cargo.toml" --release --lib --crate-type cdylib --locked \
    --config 'profile.release.lto="off"' --config profile.release.package.ephpm_kv.opt-level=0
mv "$dir/target/release/libephpm_kv.so" "$dir/ephpm_kv.so"
echo "$built" >"$dir/built"
rm -rf "$dir/source" "$dir/target"
