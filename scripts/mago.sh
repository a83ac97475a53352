#!/usr/bin/env bash
# Runs Mago, the type checker for PHP, with these arguments.
# Debian and conda-forge have no such checker. So the first run compiles it, into a cache that all clones share.
set -euo pipefail
# Later versions need a newer Rust.
version=1.29.0
# shellcheck source=scripts/cache.sh
. "$(dirname "$0")/cache.sh"
root=$cache/mago-$version

lock_cache mago
if [[ ! -x $root/bin/mago ]]; then
    echo "Compiling Mago $version into $root. This takes some minutes, once." >&2
    # Optimising would take longer than all the checks that follow.
    nice cargo install mago --version "$version" --locked --debug --root "$root" --target-dir "$root/target" \
        --config profile.dev.debug=false --config profile.dev.debug-assertions=false \
        --config profile.dev.incremental=false >&2
    rm -rf "$root/target"
fi
exec "$root/bin/mago" "$@" 9>&-
