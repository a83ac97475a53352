#!/usr/bin/env bash
# Makes php/ a Composer package of its own. The result depends only on this repository's commits.
# Usage: library.sh FOLDER
#   FOLDER/ephpm-kv.git            a commit and a tag for each version
#   FOLDER/ephpm-kv-VERSION.zip    the last commit's version
# The branch main has only releases, so it never loses a commit. A preview is a tag beside it.
set -euo pipefail
shopt -s inherit_errexit
out=$(realpath -e "$1")
cd -P "$(dirname "$0")/../.."
list=packaging/releases.txt
version=$(scripts/version.sh)
objects=$(realpath "$(git rev-parse --git-path objects)")

refuse() {
    echo "release: $1" >&2
    exit 1
}

library() { # git in the library's repository, without this machine's settings; it can read our objects
    env -i PATH="$PATH" TZ=UTC GIT_CONFIG_NOSYSTEM=1 GIT_ATTR_NOSYSTEM=1 GIT_ALTERNATE_OBJECT_DIRECTORIES="$objects" \
        git --git-dir="$out/ephpm-kv.git" "$@"
}

tree() { # tree VERSION SOURCE: prints the hash of the library's files at that commit
    local manifest
    # Composer finds the version of an archive only there.
    manifest=$(library cat-file blob "$2:php/composer.json" | sed "1a\\    \"version\": \"$1\"," | library hash-object -w --stdin)
    {
        library ls-tree "$2:php" | grep -vE $'\t(tests|tools|composer\\.json)$'
        library ls-tree "$2" LICENSE
        printf '100644 blob %s\tcomposer.json\n' "$manifest"
    } | library mktree
}

add() { # add VERSION SOURCE: commits that version after $last, tags it, and sets $last
    local files author
    git cat-file -e "$2^{commit}" 2>/dev/null || refuse "the history lacks $2, which is $1. Run 'git fetch --unshallow'"
    files=$(tree "$1" "$2")
    author="ephpm_kv developers <dev@ephpm.invalid> $(git log -1 --no-show-signature --format=%ct "$2") +0000"
    last=$(printf '%s\n' "tree $files" ${last:+"parent $last"} "author $author" "committer $author" '' \
        "ephpm/kv $1" '' "The folder php/ of ephpm_kv at $2." | library hash-object -t commit -w --stdin)
    library tag "$1" "$last"
    [[ $1 == *-* ]] || library update-ref refs/heads/main "$last"
}

while read -r release; do
    [[ $release == "$version" ]] || grep -q "^$release " "$list" || refuse "CHANGELOG.md has $release, but $list lacks it"
done < <(sed -n 's/^## \[\([0-9.]*\)\].*/\1/p' CHANGELOG.md)
! grep -q "^$version " "$list" || refuse "$list has $version: check out that commit, or raise the version in Cargo.toml"

library init --quiet --bare --template= --initial-branch=main --object-format=sha1
last=
while read -r release source published; do
    add "$release" "$source"
    [[ $last == "$published" ]] || refuse "the library's $release would be $last, but $list and users' lock files have $published"
done < <(grep '^[0-9]' "$list")
source=$(git rev-parse HEAD)
add "$version" "$source"

# Copies the objects that it has only borrowed so far.
library repack -adfq --threads=1
library archive --prefix=ephpm-kv/ --output="$out/ephpm-kv-$version.zip" "$last"
[[ $version == *-* ]] || printf 'Once it is published, add this line to %s:\n%s\n' "$list" "$version $source $last"
