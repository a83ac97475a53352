#!/usr/bin/env bash
# Plants faults in a copy without git, and expects scripts/lint-scripts.sh to fail for each.
set -euo pipefail
cd -P "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{benches,scripts,php-tests,php/{bin,src,tests}}
cp -r --parents scripts/{cache.sh,lint-scripts.sh,mago.sh,setup.sh} php/stubs Cargo.toml {phpcs.xml,mago.toml} "$work"
cd "$work"
find . -type f -printf '%P\n' >scripts/lint-exempt.txt
# The planted files use no framework, and reading those takes the most time.
sed -i '\|"/usr/share/php/|d' mago.toml
scripts/lint-scripts.sh

plant() { # plant FILE FINDING LINE...
    local said
    printf '%s\n' "${@:3}" >"$1"
    if said=$(scripts/lint-scripts.sh 2>&1) || [[ $said != *"$1"*"$2"* ]]; then
        printf '%s\n' "lint does not fail with $2 in $1:" "$said" >&2
        exit 1
    fi
    rm "$1"
}

plant scripts/new.sh SC2164 '#!/bin/sh' 'cd folder'
plant scripts/new SC2164 '#!/usr/bin/env bash' 'cd folder'
plant php/tests/new.php LineLength '<?php' '' "echo '$(printf '%120s' long)';"
plant php/tests/new OperatorSpacing '#!/usr/bin/env php' '<?php' '' 'echo 1+1;'
plant php-tests/new.phpt OperatorSpacing --FILE-- '<?php' '' 'echo 1+1;' '?>' --EXPECT-- 2
plant php/src/new.php invalid-argument '<?php' '' 'ephpm_kv_get([]);'
plant php/bin/new invalid-argument '#!/usr/bin/env php' '<?php' '' 'ephpm_kv_get([]);'
