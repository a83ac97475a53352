#!/usr/bin/env bash
# Checks the prerequisites, then installs the Debian packages that a target needs and this machine lacks.
# Usage: setup.sh build|demo|conda|test|lint|bench|sites|zts|arm64|musl|deb|release|packages|containers
# Does nothing, and needs no root, when everything is there.
set -euo pipefail
cd "$(dirname "$0")/.."

refuse() { # refuse LINE...
    printf '%s\n' "$@" >&2
    exit 1
}
has() { command -v "$1"; }
as_root() {
    ((EUID == 0)) || refuse 'PHP and its build tools are missing. Please run this as root, once.'
    "$@"
}
apt=(-qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=300)

# PHP's build and its -d options split a path at special characters.
[[ $(pwd -P) != *[^[:alnum:]/._+@,%-]* ]] || refuse "ephpm_kv cannot be built in $(pwd -P)" \
    'Please move it to a folder whose whole path has only letters, digits and . _ - + @ , %'

rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
has cargo >/dev/null || refuse "Missing: Rust $rust or newer. See https://rustup.rs"
found=$(rustc --version | cut -d ' ' -f 2)
printf '%s\n' "$rust" "$found" | sort -VC || refuse "Rust $found is too old: $rust or newer is needed. See https://rustup.rs"

if has php >/dev/null; then
    read -r number version < <(php -n -r 'echo PHP_VERSION_ID, " ", PHP_MAJOR_VERSION, ".", PHP_MINOR_VERSION, "\n";')
    ((number >= 80200)) || refuse "$(command -v php) is PHP $version: 8.2 or newer is needed"
    ! has php-config >/dev/null || [[ $(php-config --version) == "$version".* ]] ||
        refuse "$(command -v php) is PHP $version, but $(command -v php-config) is of $(php-config --version)"
else
    # Uses the version of Debian's default PHP.
    has apt-get >/dev/null || refuse 'Missing: PHP 8.2 or newer, with its command line and phpize'
    as_root apt-get update "${apt[@]}" >&2
    version=$(apt-cache policy php-cli | sed -nE 's/^ *[^ ]+ ([0-9]+:)?([0-9]+\.[0-9]+)\+.*/\2/p' | head -n 1)
    printf '%s\n' 8.2 "$version" | sort -VC || refuse "This system's own PHP is ${version:-none}: 8.2 or newer is needed"
fi

need=()
want() { # want PACKAGE TEST...: the package is needed unless the test succeeds
    local package=$1
    shift
    "$@" >/dev/null 2>&1 || need+=("$package")
}
has_file() { compgen -G "$1"; }
extension_file() { test -f "$(php-config --extension-dir)/$1.so"; }

build() {
    want "php$version-cli" has php
    want "php$version-dev" has php-config
    # bindgen reads PHP's headers through libclang.
    want libclang-dev has_file '/usr/lib/llvm-*/lib/libclang*.so*'
    want clang has clang
    want gcc has gcc
    want make has make
}

zts() {
    build
    want dpkg-dev has dpkg-source
    want patch has patch
    want pkg-config has pkg-config
}
conda() {
    build
    want python3-venv python3 -c 'import ensurepip'
}
frameworks() {
    want php-psr-simple-cache has_file /usr/share/php/Psr/SimpleCache/autoload.php
    want php-symfony-rate-limiter has_file /usr/share/php/Symfony/Component/RateLimiter/autoload.php
    want php-symfony-cache has_file /usr/share/php/Symfony/Component/Cache/autoload.php
    want php-symfony-lock has_file /usr/share/php/Symfony/Component/Lock/autoload.php
    want php-symfony-semaphore has_file /usr/share/php/Symfony/Component/Semaphore/autoload.php
    want php-symfony-framework-bundle has_file /usr/share/php/Symfony/Bundle/FrameworkBundle/autoload.php
    want php-nyholm-psr7 has_file /usr/share/php/Nyholm/Psr7/autoload.php
    want php-laravel-framework has_file /usr/share/php/Illuminate/Foundation/Application.php
    want wordpress has_file /usr/share/wordpress/wp-settings.php
}
database() {
    want mariadb-server-core has_file /usr/sbin/mariadbd
    want "php$version-mysql" extension_file mysqli
}

case "${1:-build}" in
build) build ;;
demo)
    build
    # Saves the compilation of zstd. The demo also builds without it, so it only comes with other packages.
    ((${#need[@]} == 0)) || want libzstd-dev has_file /usr/include/zstd.h
    ;;
conda) conda ;;
test)
    want faketime has_file '/usr/lib/*/faketime/libfaketimeMT.so.1'
    want "php$version-fpm" has_file '/usr/sbin/php-fpm*'
    want nginx has_file /usr/sbin/nginx
    want apache2 has_file /usr/sbin/apache2
    want "libapache2-mod-php$version" has_file '/usr/lib/apache2/modules/libphp*.so'
    want "php$version-opcache" extension_file opcache
    want chromium has chromium
    # With promtool: the alerts and the dashboard. It only recommends an exporter, so none is installed.
    want prometheus has prometheus
    want nftables has nft
    # ip: hosts in network namespaces.
    want iproute2 has ip
    # unshare: php-fpm as the first process of a container, and processes of other namespaces.
    want util-linux has unshare
    build
    # php/ is tested against the frameworks' own code.
    want phpunit has phpunit
    want composer has composer
    # Imports and switches of sessions use a real Redis.
    want "php$version-redis" extension_file redis
    want redis-server has redis-server
    want php-cache-integration-tests has_file /usr/share/php/Cache/IntegrationTests/autoload.php
    frameworks
    want "php$version-igbinary" extension_file igbinary
    database
    want "php$version-sqlite3" extension_file pdo_sqlite
    # The tests parse the stub file with PHPStan's parsers.
    want php-phpstan-phpdoc-parser has_file /usr/share/php/PHPStan/PhpDocParser/autoload.php
    want php-parser has_file /usr/share/php/PhpParser/autoload.php
    ;;
lint)
    build
    want shellcheck has shellcheck
    want php-codesniffer has phpcs
    # The type checker reads the code that php/ and benches/sites/ use.
    frameworks
    ;;
bench)
    build
    want "php$version-apcu" extension_file apcu
    want "php$version-redis" extension_file redis
    want redis-server has redis-server
    # The page runs on php-fpm hosts in namespaces.
    want "php$version-fpm" has_file "/usr/sbin/php-fpm$version"
    want "php$version-opcache" extension_file opcache
    want iproute2 has ip
    want util-linux has setpriv
    want strace has strace
    want valgrind has valgrind
    ;;
sites)
    frameworks
    database
    want wordpress-theme-twentytwentythree has_file /usr/share/wordpress/wp-content/themes/twentytwentythree
    want mariadb-client-core has mariadb
    want "php$version-mbstring" extension_file mbstring
    want "php$version-xml" extension_file dom
    ;;
zts) zts ;;
arm64)
    conda
    want gcc-aarch64-linux-gnu has aarch64-linux-gnu-gcc
    want libc6-dev-arm64-cross has_file /usr/aarch64-linux-gnu/include/stdio.h
    want qemu-user has qemu-aarch64
    ;;
musl)
    conda
    zts
    want musl-tools has musl-gcc
    want busybox has busybox
    ;;
deb)
    build
    want build-essential has_file /usr/share/build-essential/essential-packages-list
    want debhelper has dh
    want dh-php has dh_php
    ;;
release)
    want zip has zip
    want binutils has readelf
    ;;
packages)
    want iproute2 has ip
    want debootstrap has debootstrap
    want util-linux has nsenter
    want lintian has lintian
    # A FastCGI client for php-fpm.
    want libfcgi-bin has cgi-fcgi
    ;;
containers)
    want iproute2 has ip
    want debootstrap has debootstrap
    want libfcgi-bin has cgi-fcgi
    want podman has podman
    want runc has runc
    want netavark has_file /usr/lib/podman/netavark
    want aardvark-dns has_file /usr/lib/podman/aardvark-dns
    want iptables has iptables
    want php-symfony-yaml has_file /usr/share/php/Symfony/Component/Yaml/autoload.php
    ;;
*) refuse "usage: $0 build|demo|conda|test|lint|bench|sites|zts|arm64|musl|deb|release|packages|containers" ;;
esac

if ((${#need[@]})); then
    echo "Missing: ${need[*]}" >&2
    has apt-get >/dev/null || refuse 'Not a Debian system: please install what these packages contain and try again.'
    ((EUID == 0)) || refuse "Please run as root, once: apt-get install --no-install-recommends ${need[*]}"
    export DEBIAN_FRONTEND=noninteractive
    # Keeps the packages from starting services; tests and benchmarks start their own.
    policy=/usr/sbin/policy-rc.d
    if [[ ! -e $policy ]]; then
        trap 'rm -f "$policy"' EXIT
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod 755 "$policy"
    fi
    # The next boot would start a new server, most of them on all addresses. WordPress brings Apache with it.
    absent=()
    for server in apache2 nginx "php$version-fpm" prometheus redis-server; do
        [[ -e /etc/init.d/$server ]] || absent+=("$server")
    done
    apt-get update "${apt[@]}" >&2
    apt-get install -y --no-install-recommends "${apt[@]}" "${need[@]}" >&2
    for server in "${absent[@]}"; do
        [[ ! -e /etc/init.d/$server ]] || update-rc.d "$server" disable >&2
    done
fi

php -n -r 'exit(function_exists("pcntl_fork") ? 0 : 1);' ||
    refuse "$(command -v php) has no pcntl: the tests and the demo need PHP's command line build with it"
