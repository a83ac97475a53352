# shellcheck shell=bash
# Sourced by the scripts that download or build what no commit changes. All clones share this folder.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/ephpm_kv
mkdir -p "$cache"

lock_cache() { # lock_cache NAME: waits until no other script fills that part of the cache, and keeps it until the exit
    exec 9>"$cache/$1.lock"
    flock 9
}
