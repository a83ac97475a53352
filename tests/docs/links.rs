//! Links within the repository lead somewhere, and the README leads to every page.

use std::path::Path;

use support::sources::root;

use crate::pages::{self, Page};

/// What a heading is called in links, as GitHub makes it.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn leads_somewhere(page: &Page, target: &str) -> bool {
    let (file, heading) = target.split_once('#').unwrap_or((target, ""));
    let folder = Path::new(&page.name).parent().expect("a folder");
    let name = if file.is_empty() { page.name.clone() } else { folder.join(file).to_string_lossy().into_owned() };
    let has = |text: String| {
        text.lines().any(|line| line.starts_with('#') && anchor(line.trim_start_matches(['#', ' '])) == heading)
    };
    root().join(&name).exists() && (heading.is_empty() || has(Page::read(&name).text))
}

#[test]
fn every_link_leads_somewhere() {
    let mut lost = Vec::new();
    for page in pages::all().into_iter().chain([Page::read("benches/README.md")]) {
        let text = page.flat();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.starts_with("http")) {
            if !leads_somewhere(&page, target) {
                lost.push(format!("{}: {target}", page.name));
            }
        }
    }
    assert!(lost.is_empty(), "{}", lost.join("\n"));
}

#[test]
fn the_readme_has_every_page_of_the_manual_in_its_table() {
    let readme = Page::read("README.md").text;
    let rows: Vec<&str> = readme.lines().filter(|line| line.starts_with("| [")).collect();
    for Page { name, .. } in pages::all() {
        if name != "README.md" && !name.starts_with("docs/design/") {
            let link = format!("]({name})");
            assert!(rows.iter().any(|row| row.contains(&link)), "README.md's table lacks {name}");
        }
    }
}
