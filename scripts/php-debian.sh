#!/usr/bin/env bash
# Builds the module for a PHP from another release of Debian: the first run unpacks its packages in the cache.
# PHP 8.6 comes with php-fpm, and with Debian's newest Laravel and Symfony. As root.
# Usage: php-debian.sh 8.4|8.6 [--without-module]
#   target/php-VERSION/enter     runs a command among those packages, with the repository, /tmp, /proc and /dev mounted
#   target/php-VERSION/php       runs that PHP there; so does php-fpm
#   target/php-VERSION/modules   the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh build
. scripts/archive.sh
. scripts/cache.sh
version=$1
lock_cache "php-$version"
base=$PWD/target/php-$version
root=$cache/php-$version

packages=("php$version-cli" base-files bash coreutils libc-bin dash findutils grep sed)
[[ $version != 8.6 ]] || packages+=(
    php8.6-{fpm,mbstring,sqlite3,xml} base-passwd mawk php-laravel-framework php-nyholm-psr7
    php-symfony-{cache,framework-bundle,lock,rate-limiter,semaphore}
)
# Status 75 means that this PHP is unavailable.
((EUID == 0)) || { echo "PHP $version: chroot needs root" >&2; exit 75; }
archive_unpack "$root" "${archive_releases[$version]}" "$(dpkg --print-architecture)" "${packages[*]}" \
    "php$version-dev" || exit 75

mkdir -p "$root$PWD" "$root/usr/local/share/php" "$base"
# No install script has run, so no extension is enabled. The library's tests need this machine's PHPUnit.
mkdir -p "$root/etc/php/$version/cli/conf.d"
{
    echo 'include_path=.:/usr/share/php:/usr/local/share/php'
    [[ $version != 8.6 ]] || printf 'extension=%s\n' ctype dom fileinfo iconv mbstring pdo pdo_sqlite posix tokenizer \
        simplexml xml xmlwriter
} >"$root/etc/php/$version/cli/conf.d/tests.ini"
ln -sf "php$version" "$root/usr/bin/php"
# The command gets its own mount namespace, so it leaves no mounts behind.
wrapper "$base/enter" <<END
exec unshare --mount sh -ec '
    mount --rbind /tmp "\$1/tmp"
    mount --bind "\$2" "\$1\$2"
    [ ! -d /usr/share/php ] || mount --bind /usr/share/php "\$1/usr/local/share/php"
    mount -t proc proc "\$1/proc"
    mount --rbind /dev "\$1/dev"
    root=\$1 folder=\$3
    shift 3
    exec chroot "\$root" sh -c "cd \"\\\$0\" && exec \"\\\$@\"" "\$folder" "\$@"' sh '$root' '$PWD' "\$PWD" "\$@"
END
wrapper "$base/php" <<END
cd '$PWD' && exec '$base/enter' php$version "\$@"
END
wrapper "$base/php-fpm" <<END
cd '$PWD' && exec '$base/enter' /usr/sbin/php-fpm$version "\$@"
END
wrapper "$base/php-config" <<END
chroot '$root' php-config$version "\$@" | sed 's#/usr/include#$root&#g'
END

[[ ${2:-} != --without-module ]] || exit 0
export EPHPM_KV_UNOPTIMISED=1 PHP=$base/php PHP_CONFIG=$base/php-config CARGO_TARGET_DIR=$base/cargo
scripts/build.sh "$base/modules/ephpm_kv.so"
