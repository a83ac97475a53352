//! `docs/FUNCTIONS.md` has every function as the stub declares it, with its parameters, result, errors and an example.
//! `docs/METRICS.md` has everything that `ephpm_kv_metrics()` returns.

use crate::pages::{self, Page};

const PAGE: &str = "docs/FUNCTIONS.md";

/// Parameters that the page explains once, for all functions that have them.
const COMMON: [&str; 2] = ["key", "local"];

/// Every function with its parameters and what it returns.
fn signatures() -> Vec<String> {
    let stub = Page::read("php/stubs/ephpm_kv.stub.php").text;
    let found = stub.lines().filter_map(|line| line.strip_prefix("function ")?.strip_suffix(" {}"));
    found.map(str::to_owned).collect()
}

/// What the page's entry for a function lacks.
fn gaps(page: &str, signature: &str) -> Vec<String> {
    let (name, parameters) = signature.split_once('(').expect("parameters");
    let Some((_, rest)) = page.split_once(&format!("\n### {name}\n\n`{signature}` ")) else {
        return vec!["heading and signature".to_owned()];
    };
    let mut parts = rest.split("\n##").next().unwrap_or_default().split("```");
    let (text, code) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());

    let mut gaps = Vec::new();
    for parameter in parameters.split('$').skip(1).filter_map(|rest| rest.split([' ', ',', ')']).next()) {
        if !COMMON.contains(&parameter) && !text.contains(&format!("`${parameter}`")) {
            gaps.push(format!("${parameter}"));
        }
    }
    for label in ["Returns", "Errors"] {
        let beginning = format!("- **{label}:** ");
        if !text.lines().filter_map(|line| line.strip_prefix(&beginning)).any(|said| !said.trim().is_empty()) {
            gaps.push(label.to_owned());
        }
    }
    if !(code.starts_with("php\n") && code.contains(&format!("{name}("))) {
        gaps.push("example".to_owned());
    }
    gaps
}

#[test]
fn every_function_has_its_parameters_result_errors_and_an_example() {
    let page = Page::read(PAGE).text;
    let signatures = signatures();
    assert_eq!(page.matches("\n### ").count(), signatures.len());
    for signature in signatures {
        let gaps = gaps(&page, &signature);
        assert!(gaps.is_empty(), "{PAGE}: {signature} lacks {gaps:?}");
    }
}

#[test]
fn an_entry_cannot_borrow_from_the_next_one() {
    let page = "\n### f\n\n`f(int $by): int` adds.\n\n- **Returns:** \n\
                \n### g\n\n`g(int $by): int` adds `$by`.\n\n- **Returns:** 1.\n- **Errors:** none.\n\n```php\nf(g(1));\n```\n";
    assert_eq!(gaps(page, "f(int $by): int"), ["$by", "Returns", "Errors", "example"]);
    assert!(gaps(page, "g(int $by): int").is_empty());
    assert_eq!(gaps(page, "g(): int"), ["heading and signature"]);
}

/// The polyfill's tests hold `metrics.txt` equal to the module's output.
#[test]
fn the_list_of_metrics_is_that_of_the_module() {
    let output = Page::read("php/src/Polyfill/metrics.txt").text;
    let mut known: Vec<&str> =
        output.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let page = Page::read("docs/METRICS.md").text;
    let mut listed: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    known.sort_unstable();
    listed.sort_unstable();
    assert!(!known.is_empty(), "metrics.txt is not being read");
    assert_eq!(listed, known, "docs/METRICS.md has one row for each metric");
}

#[test]
fn signatures_on_every_page_are_the_declared_ones() {
    let signatures = signatures();
    for page in pages::all() {
        for code in page.text.split('`').filter(|code| code.starts_with("ephpm_")) {
            // Only a signature ends with a type.
            let is_type = |end: &str| end.chars().all(|c| c.is_ascii_lowercase() || "|?".contains(c));
            if code.rsplit_once("): ").is_some_and(|(_, end)| is_type(end)) {
                assert!(signatures.iter().any(|known| known == code), "{}: {code}", page.name);
            }
        }
    }
}
