#!/usr/bin/env bash
# Looks for unused dependencies, and for those with a security advisory. Ends with "N passed, N failed".
#   EPHPM_KV_ADVISORIES   a clone of RustSec's advisory-db (default: where `cargo audit` keeps it)
set -euo pipefail
cd -P "$(dirname "$0")/.."
# shellcheck source=scripts/results.sh
. scripts/results.sh
advisories=${EPHPM_KV_ADVISORIES:-${CARGO_HOME:-$HOME/.cargo}/advisory-db}

scripts/conda.sh target/conda/machete cargo-machete
check 'no dependency is unused' target/conda/machete/bin/cargo-machete --skip-target-dir
if [[ -d $advisories ]]; then
    scripts/conda.sh target/conda/audit cargo-audit
    check 'no dependency has an advisory' target/conda/audit/bin/cargo-audit audit --db "$advisories" --no-fetch
else
    skip "cargo audit: $advisories does not exist"
fi
summary
