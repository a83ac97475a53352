# Sourced by the scripts that build the module for another platform.
#   target/cross/rust            one Rust for all of them, from conda-forge
#   target/cross/cargo           one target folder, so that build scripts and macros compile once

cross_rust() { # installs that Rust and selects it; fails if it is unavailable
    scripts/conda.sh target/cross/rust 'rust 1.94.*' rust-std-aarch64-unknown-linux-gnu rust-src || return
    export PATH=$PWD/target/cross/rust/bin:$PATH CARGO_TARGET_DIR=$PWD/target/cross/cargo LTO=off
    # Keeps build.sh from copying the main build, which another compiler has made.
    mkdir -p "$CARGO_TARGET_DIR"
}
