//! The project's user asked for these files and packages by name. They are the user's wish: no clean-up removes them.

use support::sources::{files, product, root};

const TOP_LEVEL: [&str; 7] = ["Cargo.toml", "src", "php-tests", "stubs", "build.rs", "Makefile", "README.md"];

const PACKAGES: [&str; 7] = ["ext-php-rs", "tokio", "chitchat", "bytes", "crossbeam-channel", "parking_lot", "tracing"];

#[test]
fn the_top_level_has_what_the_user_asked_for() {
    for name in TOP_LEVEL {
        assert!(root().join(name).exists(), "the project's user asked for {name} at the top level");
    }
    assert!(!files(&root().join("src")).is_empty(), "src has no Rust");
    for file in ["php-tests/stub_reflection.phpt", "stubs/ephpm_kv.stub.php"] {
        assert!(root().join(file).is_file(), "{file} is missing");
    }
}

#[test]
fn the_product_uses_the_packages_that_the_user_asked_for() {
    let (manifest, sources) = (std::fs::read_to_string(root().join("Cargo.toml")).expect("Cargo.toml"), product());
    for package in PACKAGES {
        let path = format!("{}::", package.replace('-', "_"));
        let uses = |line: &str| !line.trim_start().starts_with("//") && line.contains(&path);
        assert!(
            manifest.contains(&format!("\n{package} = ")) && sources.iter().any(|source| source.text.lines().any(uses)),
            "the project's user asked for the package {package}"
        );
    }
}
