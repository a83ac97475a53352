# Sourced by the scripts that build the module for another platform, after archive.sh and with `set -e`.
# Status 75 means that a download is unavailable.
#   target/cross/rust            one Rust for all of them, from conda-forge

cross_rust() { # cross_rust FOLDER: installs that Rust and selects it, to build in FOLDER/cargo
    scripts/conda.sh target/cross/rust 'rust 1.94.*' rust-std-aarch64-unknown-linux-gnu rust-src || return 75
    export PATH=$PWD/target/cross/rust/bin:$PATH CARGO_TARGET_DIR=$1/cargo
    # Keeps build.sh from copying the main build, which another compiler has made.
    mkdir -p "$CARGO_TARGET_DIR"
}

cross_arm64() { # cross_arm64 FOLDER 8.2|8.4: unpacks Debian's PHP, which FOLDER/php runs under QEMU, and selects it for the build
    local root=$1/root
    archive_unpack "$root" "${archive_releases[$2]}" arm64 "php$2-cli" "php$2-dev" || return 75
    # QEMU looks for the loader here, and would follow an absolute link out of the root.
    mkdir -p "$root/lib"
    ln -sfr "$(find "$root" -type f -name ld-linux-aarch64.so.1)" "$root/lib/"
    # PHP takes PHP_BINARY from its first argument, so the processes that it starts run under QEMU too.
    wrapper "$1/php" <<END
exec qemu-aarch64 -L '$root' -0 '$1/php' '$root/usr/bin/php$2' "\$@"
END
    wrapper "$1/php-config" <<END
sh '$root/usr/bin/php-config$2' "\$@" | sed 's#/usr/include#$root&#g'
END
    export PHP=$1/php PHP_CONFIG=$1/php-config CARGO_BUILD_TARGET=aarch64-unknown-linux-gnu
    export CC_aarch64_unknown_linux_gnu=aarch64-linux-gnu-gcc CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
    export BINDGEN_EXTRA_CLANG_ARGS_aarch64_unknown_linux_gnu='-isystem /usr/aarch64-linux-gnu/include'
}

cross_musl() { # cross_musl FOLDER 8.2|8.4: builds that PHP against musl as FOLDER/php, and selects it for the build
    local tools=$PWD/target/cross/musl
    archive_php_build "$1" "$2" --host=x86_64-linux-musl --build=x86_64-linux-musl CC=musl-gcc
    # Alpine has a libgcc_s for musl, Debian has none. This unwinder needs nothing that only glibc has.
    mkdir -p "$tools"
    ln -sf "$PWD"/target/cross/rust/lib/gcc/*/*/libgcc_eh.a "$tools/libgcc_s.a"
    wrapper "$tools/cc" <<END
exec musl-gcc -L '$tools' "\$@"
END
    export PHP=$1/php/bin/php PHP_CONFIG=$1/php/bin/php-config CARGO_BUILD_TARGET=x86_64-unknown-linux-musl
    export CC_x86_64_unknown_linux_musl=musl-gcc CARGO_TARGET_X86_64_UNKNOWN_LINUX_MUSL_LINKER=$tools/cc
    export BINDGEN_EXTRA_CLANG_ARGS_x86_64_unknown_linux_musl='-nostdlibinc -isystem /usr/include/x86_64-linux-musl'
    # conda-forge has no standard library for musl, so cargo builds it. A stable compiler does that only with this variable.
    export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std,panic_unwind
}
