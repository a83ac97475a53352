//! The pages for developers name only files, tests and types that exist.

use support::sources::root;

use crate::pages::{self, Page};

const ARCHITECTURE: &str = "docs/ARCHITECTURE.md";

#[test]
fn named_files_and_tests_exist() {
    let is_path = |code: &&str| {
        ["crates/", "src/", "php-tests/", "tests/", "scripts/", "php/", "docs/"].iter().any(|top| code.starts_with(top))
    };
    for page in pages::all() {
        for code in page.text.split('`').filter(is_path) {
            let exists = match code.split_once("::") {
                Some((file, test)) => Page::read(file).text.contains(&format!("fn {test}(")),
                None => root().join(code).exists(),
            };
            assert!(exists, "{} names {code}", page.name);
        }
    }
}

#[test]
fn each_type_of_the_glossary_is_in_its_file() {
    let text = Page::read(ARCHITECTURE).text;
    let rows: Vec<&str> = text.lines().filter(|line| line.ends_with(".rs |")).collect();
    assert!(rows.len() >= 20, "the glossary is not being read");
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        let source = Page::read(cells[4]).text;
        assert!(cells[3].split("::").all(|name| source.contains(name)), "{row}");
    }
}
