#!/usr/bin/env bash
# Packs a module as PIE's method pre-packaged-binary wants it, if it counts in the PHP that it is named after.
# Usage: pack.sh MODULE FOLDER PHP...    PHP is the command that runs that PHP
set -euo pipefail
module=$(realpath -e "$1")
out=$(realpath -e "$2")
shift 2
cd -P "$(dirname "$0")/../.."
version=$(scripts/version.sh)
# docs/INSTALL.md promises this glibc. PIE does not check it, so a newer need would show only on users' hosts.
floor=2.34

refuse() {
    echo "release: $module $1" >&2
    exit 1
}

glibc=$(readelf --version-info "$module" | sed -n 's/.* GLIBC_\([0-9][0-9.]*\).*/\1/p' | sort -V | tail -n 1)
printf '%s\n' "$glibc" "$floor" | sort -VC || refuse "needs glibc $glibc, and the manual promises $floor. Build on Debian 12"
libc=${glibc:+glibc}

count='echo phpversion("ephpm_kv"), " ", ephpm_kv_incr("k"), ephpm_kv_incr("k");'
# With a socket, the script would count in a running server that has this module.
said=$("$@" -n -d extension="$module" -d 'ephpm_kv.socket="off"' -r "$count" 2>&1) || refuse "fails in $*: $said"
[[ $said == "${version%-*} 12" ]] || refuse "does not count as version ${version%-*} in $*: $said"
platform=$("$@" -n -r 'printf("php%d.%d-%s-linux-LIBC%s-%s", PHP_MAJOR_VERSION, PHP_MINOR_VERSION,
    str_replace("aarch64", "arm64", php_uname("m")), PHP_DEBUG ? "-debug" : "", PHP_ZTS ? "zts" : "nts");')

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# PIE looks for the module at the top, as long as the archive has no folder with the name of composer.json's build-path.
install -m 0644 "$module" "$work/ephpm_kv.so"
install -m 0755 php/bin/ephpm-kv "$work"
scripts/licenses.sh | install -m 0644 /dev/stdin "$work/LICENSE"
touch -d "@$(git log -1 --no-show-signature --format=%ct)" "$work"/*
TZ=UTC zip -qjX "$out/php_ephpm_kv-${version}_${platform/LIBC/${libc:-musl}}.zip" "$work"/{ephpm_kv.so,ephpm-kv,LICENSE}
