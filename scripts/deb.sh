#!/usr/bin/env bash
# Packs the built module as target/deb/php8.2-ephpm-kv_VERSION_ARCHITECTURE.deb.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/setup.sh deb
work=target/deb/source
version=$(scripts/version.sh)
# Debian sorts a tilde before the release.
version=${version/-alpha./'~'}
time=$(git log -1 --format=%ct)

rm -rf target/deb
mkdir -p "$work"
cp -r packaging/debian docs examples modules php README.md CHANGELOG.md "$work"
sed -i '1s|.*|#!/usr/bin/php8.2|' "$work/php/bin/ephpm-kv"
scripts/licenses.sh |
    sed '/TERMS AND CONDITIONS FOR USE/,/END OF TERMS AND CONDITIONS/c\    (as /usr/share/common-licenses/Apache-2.0 has it)
        s|^The module contains.*|& Apache-2.0 is /usr/share/common-licenses/Apache-2.0.|' >"$work/debian/copyright"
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
