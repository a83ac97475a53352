#!/bin/sh
# Runs a test in its own network and PID namespaces. Its leftover processes exit with it.
# Without root, the test runs without namespaces.
#   EPHPM_KV_TEST_COSTS   a file that gets a line with the test's processor time in milliseconds
[ "$(id -u)" = 0 ] || exec "$@"
# The shell stays as PID 1 and reaps orphans.
exec unshare --net --pid --fork --mount-proc --kill-child sh -c '
    ip link set lo up && "$@"
    status=$?
    if [ "${2:-}" = --exact ] && [ "${EPHPM_KV_TEST_COSTS:-}" ]; then
        echo "$((($(cut -d " " -f 16,17 --output-delimiter=+ /proc/1/stat)) * 10)) $NEXTEST_BINARY_ID $3" >>"$EPHPM_KV_TEST_COSTS"
    fi
    exit $status' sh "$@"
