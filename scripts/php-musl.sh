#!/usr/bin/env bash
# Builds a small PHP against musl, Alpine's C library, from Debian's source package. Then builds the module for it.
# Usage: php-musl.sh
#   target/php-musl/php          the PHP
#   target/php-musl/modules      the module
set -euo pipefail
cd -P "$(dirname "$0")/.."
scripts/setup.sh musl
. scripts/archive.sh
. scripts/cross.sh
base=$PWD/target/php-musl
work=$base/work

# PHP embeds its prefix, so a copy from another target folder does not count.
if [[ -d $work || ! -x $base/php/bin/php || ! $("$base/php/bin/php-config" --prefix) -ef $base/php ]]; then
    rm -rf "$work"
    mkdir -p "$work"
    # Status 75 means that this PHP is unavailable.
    archive_php_source "$work" || exit 75
    echo "Building PHP $version against musl; the log is $work/log" >&2
    configure=(./configure --prefix="$base/php" --host=x86_64-linux-musl --build=x86_64-linux-musl --disable-all --disable-cgi
        --disable-phpdbg --without-valgrind --enable-filter --enable-pcntl --enable-posix --enable-session CC=musl-gcc CFLAGS='-O0 -w')
    (cd "$work/php" && "${configure[@]}" && make -j"$(nproc)" && make install) >"$work/log" 2>&1 || {
        tail -n 20 "$work/log" >&2
        exit 1
    }
    rm -rf "$work"
fi

cross_rust "$base" || exit 75
# Alpine has a libgcc_s for musl, Debian has none. This unwinder needs nothing that only glibc has.
mkdir -p "$base/lib"
ln -sf "$PWD"/target/cross/rust/lib/gcc/*/*/libgcc_eh.a "$base/lib/libgcc_s.a"
wrapper "$base/cc" <<END
exec musl-gcc -L '$base/lib' "\$@"
END
export PHP=$base/php/bin/php PHP_CONFIG=$base/php/bin/php-config CARGO_BUILD_TARGET=x86_64-unknown-linux-musl
export CC_x86_64_unknown_linux_musl=musl-gcc CARGO_TARGET_X86_64_UNKNOWN_LINUX_MUSL_LINKER=$base/cc
export BINDGEN_EXTRA_CLANG_ARGS_x86_64_unknown_linux_musl='-nostdlibinc -isystem /usr/include/x86_64-linux-musl'
# conda-forge has no standard library for musl, so cargo builds it. A stable compiler does that only with this variable.
export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std,panic_unwind
# This build tests the C library. Without optimisation it takes a fraction of the time.
export CARGO_PROFILE_RELEASE_OPT_LEVEL=0

# The build takes a user's steps in a copy of ext/, with the programs of Alpine: BusyBox and no bash.
rm -rf "$base/bin" "$base/source"
mkdir "$base/bin" "$base/source"
for program in autoconf autoheader autom4te make m4 perl install cc musl-gcc x86_64-linux-gnu-gcc as ld ar clang; do
    ln -s "$(command -v "$program")" "$base/bin"
done
for program in $(busybox --list); do
    [[ -e $base/bin/$program ]] || ln -s "$(command -v busybox)" "$base/bin/$program"
done
ln -s "$PWD"/{Cargo.toml,Cargo.lock,build.rs,crates,php,scripts,src} "$base/source"
install -D -t "$base/source/ext" ext/config.m4 ext/Makefile.frag
cd "$base/source/ext"
ln -s "$CARGO_TARGET_DIR" target
export PATH=$base/bin:$base/php/bin CONFIG_SHELL=$base/bin/sh
{ phpize && ./configure --with-rust="$OLDPWD/target/cross/rust/bin" CC=musl-gcc; } >log 2>&1 || {
    tail -n 20 log >&2
    exit 1
}
make --silent install EXTENSION_DIR="$base/modules" BINDIR="$base/php/bin"
