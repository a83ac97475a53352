//! Link arguments of the module.

fn main() {
    // The node's thread outlives dlclose() at PHP's exit: without this, 15 of 40 exits crashed.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-z,nodelete");
    // Full RELRO, whatever .cargo/config.toml tells the compiler.
    println!("cargo:rustc-cdylib-link-arg=-Wl,-z,now");
    println!("cargo:rerun-if-changed=build.rs");
}
