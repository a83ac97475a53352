#!/bin/sh
# Runs a test in its own network and PID namespaces. Its leftover processes exit with it.
# Without root, the test runs without namespaces.
[ "$(id -u)" = 0 ] || exec "$@"
# The shell stays as PID 1 and reaps orphans.
exec unshare --net --pid --fork --mount-proc --kill-child sh -c 'ip link set lo up && "$@"; exit $?' sh "$@"
