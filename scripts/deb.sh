#!/usr/bin/env bash
# Packs the built module as target/deb/php8.2-ephpm-kv_VERSION_ARCHITECTURE.deb. The version is that of Cargo.toml; as
# long as CHANGELOG.md has no section for it, the last commit's time is added and it counts as older than the release.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/setup.sh deb
work=target/deb/source
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
time=$(git log -1 --format=%ct)
grep -qF "## [$version]" CHANGELOG.md || version+=$(date -ud "@$time" +~%Y%m%d%H%M%S)

licenses() { # prints the licenses of the module and of the libraries that it contains
    cat LICENSE
    printf '\nThe module contains these Rust libraries. Apache-2.0 is /usr/share/common-licenses/Apache-2.0.\n'
    cargo tree --locked -e normal,no-proc-macro --prefix none --format '{p} {l}' | sed '/^ephpm_kv /d; /^kv_/d; s/ (\*)$//' |
        sort -u | while read -r name number license; do
            local source=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${number#v}")
            printf '\n=== %s %s: %s\n\n' "$name" "${number#v}" "$license"
            cat "${source[0]}"/LICENSE?MIT 2>/dev/null || cat "${source[0]}"/LICENSE* 2>/dev/null || true
        done | sed '/TERMS AND CONDITIONS FOR USE/,/END OF TERMS AND CONDITIONS/c\    (as /usr/share/common-licenses/Apache-2.0 has it)'
}

rm -rf target/deb
mkdir -p "$work"
cp -r packaging/debian docs examples modules php README.md CHANGELOG.md "$work"
sed -i '1s|.*|#!/usr/bin/php8.2|' "$work/php/bin/ephpm-kv"
licenses | tr -d '\r' >"$work/debian/copyright"
cat >"$work/debian/changelog" <<END
ephpm-kv ($version-1) bookworm; urgency=medium

  * See changelog.gz.

 -- $(sed -n 's/^Maintainer: //p' packaging/debian/control)  $(date -uRd "@$time")
END
(cd "$work" && DEB_BUILD_OPTIONS=noautodbgsym dpkg-buildpackage --build=binary --no-sign) >target/deb/log 2>&1 || {
    tail -n 20 target/deb/log >&2
    exit 1
}
ls target/deb/*.deb
