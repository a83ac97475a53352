# Sourced by the scripts that build the module for another platform.
#   target/cross/rust            one Rust for all of them, from conda-forge

cross_rust() { # cross_rust FOLDER: installs that Rust and selects it, to build in FOLDER/cargo; fails if it is unavailable
    scripts/conda.sh target/cross/rust 'rust 1.94.*' rust-std-aarch64-unknown-linux-gnu rust-src || return
    export PATH=$PWD/target/cross/rust/bin:$PATH CARGO_TARGET_DIR=$1/cargo LTO=off
    # Keeps build.sh from copying the main build, which another compiler has made.
    mkdir -p "$CARGO_TARGET_DIR"
}
