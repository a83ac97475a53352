#!/usr/bin/env bash
# Plays previews and releases in a clone, and pushes the library of each to one repository. Checks what `make release` refuses.
# Needs modules/ephpm_kv.so. Ends with "N passed, N failed".
set -uo pipefail
cd -P "$(dirname "$0")/../.." || exit
. scripts/results.sh
module=$PWD/modules/ephpm_kv.so
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git clone --quiet --shared . "$work/clone" && cp -r scripts packaging "$work/clone" && cd "$work/clone" || exit
git init --quiet --bare "$work/public"

commit() {
    git add --all && git -c user.name=test -c user.email=test@ephpm.invalid commit --quiet --no-gpg-sign --message=step
}
begin() { # begin VERSION
    sed -i "s/^version = .*/version = \"$1\"/" Cargo.toml
    echo "$1" >php/src/changed
    commit
}
build() { # build [FOLDER]
    local out=$work/${1:-out}
    rm -rf "$out" && mkdir "$out" && scripts/release/library.sh "$out" >"$work/said"
}
publish() { # without force, so it fails if the branch loses a commit or a tag moves
    build && git -C "$work/out/ephpm-kv.git" push --tags "$work/public" main
}
main_is() { # main_is VERSION
    [[ $(git -C "$work/public" describe --tags main) == "$1" && $(git -C "$work/public" show main:src/changed) == "$1" ]]
}
is_reproducible() {
    printf '[core]\nautocrlf = true\ncompression = 1\n[tag]\ngpgSign = true\n' >"$work/.gitconfig"
    build && (umask 077 && HOME=$work TZ=JST-9 GIT_AUTHOR_NAME=other build again) && diff -r "$work/out" "$work/again"
}
refuses() { # refuses TEXT COMMAND...
    local said
    said=$("${@:2}" 2>&1) && return 1
    echo "$said"
    [[ $said == *"$1"* ]]
}

# This commit may be a release, which the list cannot have yet.
build && tail -n 1 "$work/said" >>packaging/releases.txt
begin 90.0.0
check 'another user gets the same bytes' is_reproducible
check 'a preview is published' publish
echo '## [90.0.0]' >>CHANGELOG.md
check 'a release with uncommitted changes is refused' refuses 'must be one commit' scripts/release/all.sh publish 8.2
commit
check 'its release is published' publish
line=$(tail -n 1 "$work/said")
begin 90.1.0
check 'a forgotten release is refused' refuses 'has 90.0.0, but' build
echo "$line" >>packaging/releases.txt
commit
check 'the next preview is published' publish
check 'main stays at the release' main_is 90.0.0
echo '## [90.1.0]' >>CHANGELOG.md
commit
check 'the next release is published' publish
check 'main has it' main_is 90.1.0
tail -n 1 "$work/said" >>packaging/releases.txt
commit
check 'a second commit with that version is refused' refuses 'raise the version' build
begin 90.2.0
sed -i 's/ephpm_kv developers/others/' scripts/release/library.sh
check 'a change of published commits is refused' refuses 'lock files' build

check 'an unknown module is refused' refuses "no module '7.4'" scripts/release/all.sh publish 8.2 7.4
check 'a module of another version is refused' refuses 'as version 90.2.0' scripts/release/pack.sh "$module" "$work" php
cc -shared -xc -o "$work/empty.so" /dev/null
check 'a module that does not load is refused' refuses 'fails in php' scripts/release/pack.sh "$work/empty.so" "$work" php
cc -shared -fPIC -xc -o "$work/new.so" - <<<'unsigned arc4random(void); unsigned f(void) { return arc4random(); }'
check 'a module for a newer glibc is refused' refuses 'needs glibc 2.36' scripts/release/pack.sh "$work/new.so" "$work" php
summary
