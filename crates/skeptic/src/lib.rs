//! The build script of ext-php-rs turns that project's guide into tests, which no dependent compiles. The real crate of
//! this name has many dependencies of its own, which every first build would compile.

use std::path::PathBuf;

/// Finds no guide.
pub fn markdown_files_of_directory(_folder: &str) -> Vec<PathBuf> {
    Vec::new()
}

/// Writes no test.
pub fn generate_doc_tests(_files: &[PathBuf]) {}
