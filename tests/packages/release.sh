#!/usr/bin/env bash
# Installs the output of `make release` with the commands of docs/INSTALL.md, on a Debian without Rust and without a network.
# Ends with "N passed, N failed". As root.
# Usage: release.sh FOLDER
set -uo pipefail
published=$(realpath -e "$1") || exit
cd -P "$(dirname "$0")/../.." || exit
scripts/setup.sh packages || exit
. scripts/archive.sh
. scripts/machines.sh
. scripts/results.sh
version=$(basename "$published"/ephpm-kv-*.zip .zip)
version=${version#ephpm-kv-}
export COMPOSER_ALLOW_SUPERUSER=1 COMPOSER_NO_INTERACTION=1 COMPOSER_HOME=/root/.composer

# Packagist has the library's two PSR interfaces. Debian's copies take its place.
prepare() {
    on user sh -es <<'END'
apt-get -qq update
apt-get -qq install --no-install-recommends composer git unzip php8.2-zip libfcgi-bin php-psr-cache php-psr-simple-cache </dev/null
offer() {
    mkdir -p /opt/psr
    cp -r "/usr/share/php/Psr/$2" /opt/psr
    version=$(dpkg-query -Wf '${source:Upstream-Version}' "php-psr-$1")
    printf '{"name": "psr/%s", "version": "%s", "autoload": {"classmap": ["."]}}' "$1" "$version" >"/opt/psr/$2/composer.json"
}
offer cache Cache
offer simple-cache SimpleCache
composer config --global repositories.packagist.org false
composer config --global repositories.psr path '/opt/psr/*'
END
}
has_no_compiler() {
    local found
    found=$(on user find / -path /proc -prune -o ! -type d \( -name rustc -o -name cargo -o -name cc \) -print) && [[ -z $found ]]
}
all_have_checksums() {
    diff <(cut -c 67- "$published/SHA256SUMS" | sort) <(find "$published" -maxdepth 1 -type f ! -name SHA256SUMS -printf '%P\n' | sort)
}
require() { # require APPLICATION NUMBER: makes an application, and installs the library by that block of the manual
    on user mkdir "/srv/$1" &&
        on user tee "/srv/$1/composer.json" <<<'{"prefer-stable": true}' &&
        on user tee "/srv/$1/index.php" <tests/packages/page.php >/dev/null &&
        as_documented user 'The library for frameworks' "$2" "/srv/$1"
}
page_counts() { # page_counts APPLICATION KEY: the polyfill would answer 1 each time
    local count said
    for count in 1 2 3; do
        said=$(on user env -i SCRIPT_FILENAME="/srv/$1/index.php" REQUEST_METHOD=GET QUERY_STRING="key=$2" \
            cgi-fcgi -bind -connect /run/php/php8.2-fpm.sock </dev/null)
        echo "$said"
        [[ ${said##*$'\n'} == "library $version, count $count, cached $((count - 1))" ]] || return
    done
}
command_reads() { # command_reads COMMAND KEY
    [[ $(on user "$1" get "$2") == 3 ]]
}

machine user "$published"/*
check 'the machine has Composer' prepare
check 'it loses its network' disconnect user
check 'it has no compiler' has_no_compiler
check 'each file has a checksum' all_have_checksums
check 'the checksums are right' as_documented user 'The files of a release' 1

check 'the package is installed' as_documented user 'Debian 12' 1
URL=file:///root/ephpm-kv.git check 'git: the library is installed' require git 1
check 'git: a page counts' page_counts git first
check "git: the library's command reads the count" command_reads /srv/git/vendor/bin/ephpm-kv first
check 'archive: the library is installed' require archive 2
check 'archive: a page counts' page_counts archive second
check 'archive: it has the same files' on user diff -r --exclude=.git /srv/{git,archive}/vendor/ephpm/kv
check 'the package is purged' as_documented user 'Debian 12' 2

check 'ready module: installed' as_documented user 'Ready modules' 1
check 'ready module: loaded' as_documented user 'Loading the module' 1
check 'ready module: php-fpm restarts' on user invoke-rc.d php8.2-fpm restart
check 'ready module: a page counts' page_counts git third
check 'ready module: its command reads the count' command_reads /usr/local/bin/ephpm-kv third
summary
