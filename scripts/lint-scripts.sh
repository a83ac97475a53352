#!/usr/bin/env bash
# Lints the PHP and shell files that scripts/lint-exempt.txt does not name. Needs no git.
#   shell                   ShellCheck
#   PHP, also in phpt       PHP_CodeSniffer, by phpcs.xml
#   PHP outside the tests   Mago's type check, by mago.toml
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh lint

candidates() {
    # phpize fills ext/ with scripts of its own.
    find . \( -name .git -o -name target -o -name vendor -o -path ./ext \) -prune -o -type f -printf '%P\n' |
        grep -vxFf scripts/lint-exempt.txt | sort
}

language() { # language FILE: prints php, phpt, shell or nothing
    local first
    case $1 in
    *.php | *.inc) echo php ;;
    *.phpt) echo phpt ;;
    *.sh | *.bash) echo shell ;;
    *)
        read -r -n 200 first <"$1" || true
        if [[ $first =~ ^(#!.*[/\ ]php|\<\?php) ]]; then
            echo php
        elif [[ $first =~ ^#!.*[/\ ](ba|da)?sh( |$) ]]; then
            echo shell
        fi
        ;;
    esac
}

style() { # style NAME: checks the standard input
    phpcs -q -s --standard=phpcs.xml --report=emacs --stdin-path="$PWD/$1" -
}

types() {
    scripts/mago.sh analyze --reporting-format emacs "$@"
}

phpt_code() { # phpt_code FILE: prints its FILE section, without the closing tag
    awk '/^--[A-Z_]+--$/ { inside = $0 == "--FILE--"; next } inside' "$1" | sed '${/^?>$/d}'
}

status=0
typed=()
mapfile -t files < <(candidates)
for file in "${files[@]}"; do
    case $(language "$file") in
    shell) shellcheck --external-sources --format=gcc "$file" || status=1 ;;
    phpt) phpt_code "$file" | style "$file--FILE--.php" || status=1 ;;
    php)
        php -n -l "$file" >/dev/null || { echo "$file: has a syntax error" && status=1; }
        # Both tools skip a file with another ending.
        name=${file%.php}.php
        style "$name" <"$file" || status=1
        case /$file in
        */tests/* | /php-tests/*) ;;
        *.php) typed+=("$file") ;;
        *) types --stdin-input "$name" <"$file" || status=1 ;;
        esac
        ;;
    esac
done
if ((${#typed[@]})); then
    types "${typed[@]}" || status=1
fi
exit "$status"
