#!/usr/bin/env bash
# Installs programs that Debian lacks from conda-forge, into a folder below target/.
# Usage: conda.sh FOLDER PACKAGE...    Does nothing when they are there.
#   target/conda/client          the program that installs them
set -euo pipefail
cd "$(dirname "$0")/.."
folder=$PWD/$1
shift
# The programs embed their install path, so a copied folder needs a new install.
[[ -f $folder/installed && $(<"$folder/installed") == "$folder: $*" ]] && exit
client=target/conda/client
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
