#!/usr/bin/env bash
# Builds all files of a release page into target/NAME/. A failed run leaves that folder as it was. Publishes nothing.
# Usage: all.sh NAME [MODULE...]    without a MODULE, all of them
set -euo pipefail
cd -P "$(dirname "$0")/../.."
out=$PWD/target/${1:?usage: all.sh NAME [MODULE...]}
shift
known=(8.2 8.3 8.4 8.5 8.6 8.2-zts 8.4-zts 8.2-arm64 8.4-arm64 8.2-musl 8.4-musl)
# Neither Debian nor conda-forge has this PHP.
lack=
type php8.3 php-config8.3 &>/dev/null || lack='8.3 needs php8.3 and php-config8.3 in PATH'
left_out=
if (($# == 0)); then
    left_out=$lack
    for module in "${known[@]}"; do
        [[ $module == 8.3 && $lack ]] || set -- "$@" "$module"
    done
fi

refuse() {
    echo "release: $1" >&2
    exit 1
}

for module; do
    [[ " ${known[*]} " == *" $module "* ]] || refuse "there is no module '$module'. MODULES takes: ${known[*]}"
    [[ $module != 8.3 || ! $lack ]] || refuse "$lack"
done
[[ -e .git ]] || refuse 'this is no git checkout, and the library is built from the history'
version=$(scripts/version.sh)
if [[ -n $(git status --porcelain) ]]; then
    [[ $version == *-* ]] || refuse "$version must be one commit, but 'git status' shows changes"
    echo 'release: the library and the source archive lack the changes that are not committed' >&2
fi
scripts/setup.sh release

new=$out.new
rm -rf "$new"
mkdir -p "$new"
scripts/release/library.sh "$new"
make --no-print-directory deb dist
cp target/deb/*.deb "$new"
cp target/dist/*.tgz "$new/php_ephpm_kv-$version-src.tgz"
for module; do
    scripts/release/module.sh "$module" "$new" || refuse "module $module has failed. MODULES picks others: ${known[*]}"
done
(cd "$new" && sha256sum -- *.deb *.tgz *.zip >SHA256SUMS)
rm -rf "$out"
mv "$new" "$out"
echo "Version $version is in $out:"
ls -1 "$out"
[[ ! $left_out ]] || echo "release: a module is left out: $left_out" >&2
