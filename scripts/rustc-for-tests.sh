#!/bin/sh
# Cargo's wrapper of rustc for the workspace's crates in a build of tests. Usage: rustc-for-tests.sh RUSTC ARGUMENT...
# A crate's unit tests compile its source a second time, and a profile cannot tell the two builds apart.
# Unit tests run for seconds, and would take minutes to optimise. Only those of two crates compute much.
case "${CARGO_CRATE_NAME:-} $* " in
kv_net\ * | kv_simulation\ *) ;;
*src/lib.rs*' --test '*) set -- "$@" -C opt-level=0 ;;
esac
exec "$@"
