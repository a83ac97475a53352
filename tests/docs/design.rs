//! The pages for developers stay short, and name only files, tests and types that exist.

use crate::pages::{self, Page};
use crate::sources::root;

const ARCHITECTURE: &str = "docs/ARCHITECTURE.md";

#[test]
fn architecture_and_design_pages_stay_short() {
    for Page { name, text } in pages::all() {
        let limit = match name.as_str() {
            ARCHITECTURE => 14_000,
            name if name.starts_with("docs/design/") => 8_000,
            _ => continue,
        };
        assert!(text.len() <= limit, "{name} has {} bytes", text.len());
    }
}

#[test]
fn named_files_and_tests_exist() {
    let is_path = |code: &&str| ["src/", "tests/", "scripts/", "php/", "docs/"].iter().any(|top| code.starts_with(top));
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
        let source = Page::read(&format!("src/{}", cells[4])).text;
        assert!(cells[3].split("::").all(|name| source.contains(name)), "{row}");
    }
}
