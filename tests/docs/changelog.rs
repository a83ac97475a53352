//! `CHANGELOG.md` names what decides whether two releases understand each other.

use crate::pages::Page;

#[test]
fn the_newest_release_names_its_layout_and_protocol() {
    let text = Page::read("CHANGELOG.md").text;
    let newest = text.split("\n## [").nth(1).expect("a release");
    let line = format!("Segment layout {}, protocol {}.", kv_store::segment::LAYOUT, kv_net::wire::hello::PROTOCOL);
    assert!(newest.contains(&line), "not in CHANGELOG.md's newest section: {line}");
}

/// `scripts/version.sh` takes a version for released when it finds `## [VERSION]`.
#[test]
fn every_release_has_its_version_date_layout_and_protocol() {
    let text = Page::read("CHANGELOG.md").text;
    let releases: Vec<&str> = text.split("\n## [").skip(1).filter(|part| !part.starts_with("Unreleased]")).collect();
    assert!(releases.len() >= 2, "the releases are not being read");
    for release in releases {
        let heading = release.lines().next().unwrap_or_default();
        let (version, date) = heading.split_once("] - ").unwrap_or_else(|| panic!("no date: {heading}"));
        assert!(is_three_numbers(version, '.') && is_three_numbers(date, '-'), "{heading}");
        assert!(release.contains("Segment layout ") && release.contains(", protocol "), "{heading}");
    }
}

fn is_three_numbers(text: &str, separator: char) -> bool {
    text.split(separator).count() == 3 && text.split(separator).all(|part| part.parse::<u32>().is_ok())
}
