#!/usr/bin/env bash
# Prints the version of the last commit's packages: that of Cargo.toml, if CHANGELOG.md has a section for it.
# Otherwise the commit is a preview, which counts as older than the release: 0.4.0-alpha.20261231104600, with its time.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
time=$(git log -1 --no-show-signature --format=%ct)
grep -qF "## [$version]" CHANGELOG.md || version+=$(date -ud "@$time" +-alpha.%Y%m%d%H%M%S)
echo "$version"
