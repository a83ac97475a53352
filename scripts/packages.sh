#!/usr/bin/env bash
# Installs, tests and removes the module with the commands of docs/INSTALL.md, on machines without this
# repository; then upgrades the hosts of a cluster under load. Ends with "N passed, N failed". As root.
# Usage: packages.sh [release]    with `release`, only tests/packages/
set -uo pipefail
cd "$(dirname "$0")/.."
[[ ${1:-release} == release ]] || { echo 'usage: make packages [ONLY=release]' >&2; exit 2; }
. scripts/results.sh
# A folder of its own keeps the output of `make release`, which may have more modules.
scripts/setup.sh packages && scripts/release/all.sh publish-test 8.2 || exit
mkdir -p target/tests
run_suite publishing target/tests/publishing.log tests/packages/publishing.sh
run_suite release target/tests/release.log tests/packages/release.sh target/publish-test
if [[ ${1:-} ]]; then
    summary
    exit
fi

scripts/conda.sh target/php-8.5/php 'php 8.5.*' || exit
. scripts/archive.sh
. scripts/machines.sh
package=$(ls "$PWD"/target/deb/*.deb)
source=$(ls "$PWD"/target/dist/*.tgz)
php85=$(realpath target/php-8.5/php/bin)

files() { # lists all files except apt's state and runtime files
    on "$1" find / -xdev -regex '/\(root\|run\|tmp\|var/cache\|var/lib/apt\|var/log\)' -prune -o -print | sort
}
nothing_is_left() {
    [[ -s $base/$1/files ]] && diff "$base/$1/files" <(files "$1")
}
counts() { # checks the README's first snippet in the CLI, and that php-fpm loads the module
    local said
    said=$({ echo "<?php \$ip = '192.0.2.1';" && code README.md '# ephpm_kv' php 1; } | on "$1" php)
    echo "$said"
    [[ $said == '1' ]] && on "$1" php --ri ephpm_kv && on "$1" php-fpm8.2 -m | grep -x ephpm_kv
}

check 'lintian reports no warning' lintian --allow-root --fail-on error,warning "$package"

machine debian "$package"
files debian >"$base/debian/files"
check 'Debian: the package is installed' as_documented debian 'Debian 12' 1
check 'Debian: it counts' counts debian
check 'Debian: the package is purged' as_documented debian 'Debian 12' 2
check 'Debian: nothing is left' nothing_is_left debian
# Its php-fpm still has the module, and would keep the host socket from a later machine: they share one network.
on debian invoke-rc.d php8.2-fpm stop >/dev/null

builds=1 machine source "$source"
on source apt-get -qq update
check 'source: what the build needs' as_documented source 'From source' 1
files source >"$base/source/files"
check 'source: built and installed' as_documented source 'From source' 2
check 'source: loaded' as_documented source 'Loading the module' 1
check 'source: it counts' counts source
check 'source: the command is installed' on source /usr/local/bin/ephpm-kv --help
check 'source: built for another PHP, and it counts' on source sh -ec '
    cd ephpm_kv-*/ext
    "$1/phpize"
    ./configure --with-php-config="$1/php-config"
    make
    "$1/php" -n -d extension="$PWD/modules/ephpm_kv.so" -r "exit(ephpm_kv_incr(\"k\") === 1 ? 0 : 1);"' sh "$php85"
check 'source: removed' as_documented source 'Loading the module' 2
check 'source: nothing is left' nothing_is_left source

machine file modules/ephpm_kv.so
files file >"$base/file/files"
check 'by hand: installed' as_documented file 'By hand' 1
check 'by hand: loaded' as_documented file 'Loading the module' 1
check 'by hand: it counts' counts file
check 'by hand: removed' as_documented file 'Loading the module' 2
check 'by hand: nothing is left' nothing_is_left file

# Rolling upgrade: each of three hosts leaves the load balancer, upgrades and returns.
declare -A web node loads
free_port() {
    php -n -r 'require "php-tests/cluster.inc"; echo free_port();'
}
for host in one two three; do
    web[$host]=$(free_port)
    node[$host]=127.0.0.1:$(free_port)
done

start_host() { # start_host NAME: php-fpm on a port, with the package and the settings of a cluster
    machine "$1" "$package"
    as_documented "$1" 'Debian 12' 1 && on "$1" sh -ec '
        printf "ephpm_kv.%s\n" "node_id=$1" "bind=$2" "join=$3" timeout_ms=2000 >>/etc/php/8.2/mods-available/ephpm_kv.ini
        sed -i "s/^listen = .*/listen = 127.0.0.1:$4/" /etc/php/8.2/fpm/pool.d/www.conf
        echo "<?php echo ephpm_kv_incr(\"requests\");" >/srv/count.php
        echo "<?php echo ephpm_kv_get(\"requests\");" >/srv/total.php
        echo "<?php echo json_encode(ephpm_kv_info());" >/srv/info.php
        rm ./*.deb
        invoke-rc.d php8.2-fpm restart' sh "$1" "${node[$1]}" "$(IFS=,; echo "${node[*]}")" "${web[$1]}"
}
answer() { # answer HOST SCRIPT
    SCRIPT_FILENAME=/srv/$2.php REQUEST_METHOD=GET cgi-fcgi -bind -connect "127.0.0.1:${web[$1]}" | tail -n 1
}
ready() { # succeeds if every host is ready and sees three members
    local host all=
    # Queries every host each time, because only a request starts a node.
    for host in "${!web[@]}"; do
        all+=$(answer "$host" info)
    done
    (($(grep -o '"state":"ready"' <<<"$all" | wc -l) == 3 && $(grep -o '"live":true' <<<"$all" | wc -l) == 9))
}
serve() { # serve HOST: sends sequential requests until the host leaves the load balancer
    touch "$base/$1/serves"
    while [[ -e $base/$1/serves ]]; do
        echo "$(answer "$1" count)"
    done >>"$base/answers" &
    loads[$1]=$!
}
leave() {
    rm "$base/$1/serves"
    wait "${loads[$1]}"
}
upgrade() {
    leave "$1"
    on "$1" tee php8.2-ephpm-kv_newer.deb <"$base/newer.deb" >/dev/null
    as_documented "$1" 'Debian 12' 1 && on "$1" dpkg -s php8.2-ephpm-kv | grep 'Version: .*newer' && soon ready && serve "$1"
}
all_counted() {
    local host
    for host in "${!web[@]}"; do
        [[ $(answer "$host" total) == "$(wc -l <"$base/answers")" ]] || return
    done
}

dpkg-deb --raw-extract "$package" "$base/newer"
sed -i 's/^Version: .*/&+newer/' "$base/newer/DEBIAN/control"
dpkg-deb --root-owner-group --build "$base/newer" "$base/newer.deb" >/dev/null
rm -rf "$base/newer" "$base/answers"
keeps_its_count() { # a host without a cluster: an upgrade reloads php-fpm, and a restart loads the snapshot
    local -A web=([single]=$(free_port)) node=([single]=)
    origin() { answer single info | grep -o '"origin":"[^"]*"'; }
    start_host single && soon origin && local before=$(origin) && [[ $(answer single count) == 1 ]] || return
    on single tee php8.2-ephpm-kv_newer.deb <"$base/newer.deb" >/dev/null
    as_documented single 'Debian 12' 1 && [[ $(answer single count) == 2 && $(origin) == "$before" ]] || return
    on single grep reloading: /var/log/php8.2-fpm.log && on single invoke-rc.d php8.2-fpm restart && soon origin &&
        [[ $(answer single count) == 3 && $(origin) != "$before" ]]
}
check 'upgrade: a single host keeps its count' keeps_its_count
check "ephpm-kv works for root and for the pool's user" on single sh -ec '
    [ "$(ephpm-kv get requests)$(runuser -u www-data -- ephpm-kv get requests)" = 33 ]'
for host in one two three; do
    check "upgrade: $host is installed" start_host "$host"
done
check 'upgrade: they are a cluster' soon ready
for host in one two three; do
    serve "$host"
done
for host in one two three; do
    check "upgrade: $host has the new package" upgrade "$host"
done
for host in one two three; do
    leave "$host"
done
check "upgrade: none of $(wc -l <"$base/answers") requests has failed" bash -c 'test -s "$1" && ! grep -vE "^[0-9]+$" "$1"' bash "$base/answers"
check 'upgrade: every host has counted them all' soon all_counted

summary
