#!/usr/bin/env bash
# Runs a command under gVisor, which comes from Debian 13's package. As root; status 75: gVisor is unavailable.
# The command sees this machine's files and a loopback network of its own. What it writes is discarded.
# Usage: gvisor.sh COMMAND...
#   target/gvisor/root           the unpacked package
set -euo pipefail
cd -P "$(dirname "$0")/.."
. scripts/archive.sh
base=$PWD/target/gvisor
((EUID == 0)) || { echo 'gvisor: runsc needs root' >&2; exit 75; }
archive_unpack "$base/root" trixie "$(dpkg --print-architecture)" '' runsc || exit 75
# runsc leaves a mount in its state folder, so it gets its own mount namespace. It would write to a file from its start,
# so it gets a pipe.
unshare --mount "$base/root/usr/bin/runsc" --root="$base/state" --network=none --ignore-cgroups do "$@" 2>&1 </dev/null | cat
