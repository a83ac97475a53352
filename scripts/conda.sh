#!/usr/bin/env bash
# Installs programs that Debian lacks from conda-forge, into the cache. Does nothing when they are there.
# Usage: conda.sh LINK PACKAGE...    LINK, a path below target/, then leads to their folder.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/cache.sh
lock_cache conda
folder=$cache/conda/${1//\//-}
mkdir -p "$(dirname "$1")"
[[ -L $1 ]] || rm -rf "$1"
ln -sfn "$folder" "$1"
shift
# The programs embed their install path, so a copied folder needs a new install.
[[ -f $folder/installed && $(<"$folder/installed") == "$folder: $*" ]] && exit
scripts/setup.sh conda
client=$cache/conda/client
[[ -x $client/bin/python ]] || python3 -m venv "$client"
"$client/bin/python" -c 'import rattler' 2>/dev/null || "$client/bin/python" -m pip install --quiet 'py-rattler>=0.20,<1' >&2
rm -rf "$folder"
"$client/bin/python" - "$folder" "$@" <<'END'
import asyncio
import os
import sys

import rattler


async def main(folder: str, packages: list[str]) -> None:
    system = rattler.VirtualPackage.detect()
    found = await rattler.solve(["conda-forge"], packages, virtual_packages=system)
    await rattler.install(found, folder)


asyncio.run(main(sys.argv[1], sys.argv[2:]))
# The library's threads can crash the interpreter while it shuts down.
os._exit(0)
END
echo "$folder: $*" >"$folder/installed"
