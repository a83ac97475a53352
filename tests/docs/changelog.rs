//! `CHANGELOG.md` names what decides whether two releases understand each other.

use crate::pages::Page;

#[test]
fn the_newest_release_names_its_layout_and_protocol() {
    let text = Page::read("CHANGELOG.md").text;
    let newest = text.split("\n## [").nth(1).expect("a release");
    let line = format!("Segment layout {}, protocol {}.", kv_store::segment::LAYOUT, kv_net::wire::hello::PROTOCOL);
    assert!(newest.contains(&line), "not in CHANGELOG.md's newest section: {line}");
}
