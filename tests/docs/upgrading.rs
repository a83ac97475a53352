//! The manual describes today's release. Only `docs/UPGRADING.md` names earlier ones.

use crate::pages::{self, Page};

const PAGE: &str = "docs/UPGRADING.md";

/// The changelog's earlier releases that a text names. Code is left out, because it quotes the module's messages.
fn earlier_releases(text: &str) -> Vec<&str> {
    let changelog = Page::read("CHANGELOG.md").text;
    let prose = text.split('`').step_by(2);
    prose
        .flat_map(|part| part.split(|c: char| !c.is_ascii_digit() && c != '.'))
        .map(|number| number.trim_matches('.'))
        .filter(|number| number.contains('.') && *number != env!("CARGO_PKG_VERSION"))
        .filter(|number| changelog.contains(&format!("\n## [{number}]")))
        .collect()
}

#[test]
fn a_release_is_told_from_an_address_and_a_message() {
    assert_eq!(earlier_releases("10.0.1.0 logs `runs release 0.1.0` after 0.3 s, unlike 0.2.0."), ["0.2.0"]);
}

#[test]
fn only_the_page_on_upgrading_names_earlier_releases() {
    let mut named = Vec::new();
    for Page { name, text } in pages::all() {
        let is_manual = name == "README.md" || name.starts_with("docs/") && !name.starts_with("docs/design/");
        if is_manual && name != PAGE {
            named.extend(earlier_releases(&text).iter().map(|release| format!("{name}: {release}")));
        }
    }
    assert!(named.is_empty(), "move these to {PAGE}:\n{}", named.join("\n"));
}
