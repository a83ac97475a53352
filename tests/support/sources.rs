//! The product's source, for tests that hold it to something.

use std::path::{Path, PathBuf};

/// The `src` folders of the crates that the module is made of.
pub const PRODUCT: [&str; 5] =
    ["src", "crates/node/src", "crates/net/src", "crates/request_limits/src", "crates/store/src"];

/// A file of the product.
pub struct Source {
    /// Its path in the repository.
    pub path: String,
    /// Its text. The lines of its unit tests are empty.
    pub text: String,
}

/// The repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the parent of tests/").to_owned()
}

/// Every Rust file of the product, except those that have only tests.
pub fn product() -> Vec<Source> {
    let read = |file: PathBuf| Source {
        text: without_tests(&std::fs::read_to_string(&file).expect("source")),
        path: file.strip_prefix(root()).expect("a file of the repository").to_string_lossy().into_owned(),
    };
    let all = PRODUCT.iter().flat_map(|folder| files(&root().join(folder))).map(read);
    all.filter(|source| !source.path.split('/').any(|part| part == "tests" || part == "tests.rs")).collect()
}

/// Empties the lines of each `#[cfg(test)] mod NAME { .. }`. It relies on rustfmt's indentation.
pub fn without_tests(text: &str) -> String {
    let (mut kept, mut before, mut in_tests) = (String::new(), "", false);
    for line in text.lines() {
        in_tests |= before == "#[cfg(test)]" && line.starts_with("mod ") && line.ends_with('{');
        kept += if in_tests { "" } else { line };
        kept.push('\n');
        in_tests &= line != "}";
        before = line;
    }
    kept
}

/// Every Rust file below `dir`, sorted.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()) {
        if entry.is_dir() {
            found.extend(files(&entry));
        } else if entry.extension().is_some_and(|extension| extension == "rs") {
            found.push(entry);
        }
    }
    found.sort();
    found
}
