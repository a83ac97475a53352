#!/usr/bin/env bash
# Runs Mago, the type checker for PHP, with these arguments.
# Debian and conda-forge have no such checker. So the first run compiles it, into a cache that all clones share.
set -euo pipefail
# Later versions need a newer Rust.
version=1.29.0
cache=${XDG_CACHE_HOME:-$HOME/.cache}/ephpm_kv/mago-$version

if [[ ! -x $cache/bin/mago ]]; then
    mkdir -p "$cache"
    (
        flock 9
        [[ ! -x $cache/bin/mago ]] || exit 0
        echo "Compiling Mago $version into $cache. This takes some minutes, once." >&2
        # Optimising would take longer than all the checks that follow.
        nice cargo install mago --version "$version" --locked --debug --root "$cache" --target-dir "$cache/target" \
            --config profile.dev.debug=false --config profile.dev.debug-assertions=false \
            --config profile.dev.incremental=false >&2
        rm -rf "$cache/target"
    ) 9>"$cache/lock"
fi
exec "$cache/bin/mago" "$@"
