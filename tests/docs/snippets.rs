//! Runs the PHP of the pages and compares what it prints with the block below it.

use std::process::Command;

use support::cluster::Cluster;
use support::host::module;
use support::sources::root;

use crate::pages::{Block, blocks};

/// What the snippets find there.
const BEFORE: &str = "$ip = '192.0.2.7';\n";

/// Blocks that are neither PHP nor settings of ours, by how they begin, and why they are not run.
const NOT_RUN: [(&str, &str); 17] = [
    ("make", "builds, installs or tests everything, as root"),
    ("(umask 077; openssl rand", "writes to /etc as root"),
    ("$ ephpm-kv why", "needs a cluster whose majority has died"),
    ("# nftables", "changes a firewall as root"),
    ("[Service]", "is for systemd"),
    ("map $request_uri", "is run by tests/servers/locations.rs"),
    ("ephpm-kv limits ", "is run by tests/servers/locations.rs"),
    ("<If ", "is run by tests/servers/locations.rs"),
    ("location = ", "is for nginx"),
    ("services:", "needs a Symfony application"),
    ("scrape_configs:", "is for Prometheus"),
    ("pie repository", "needs PIE, which Debian does not have"),
    ("\"repositories\"", "is for Composer"),
    ("{\"format\"", "is imported by php/tests/ExportTest.php"),
    ("ephpm-kv -n shop switch", "is run by php/tests/SwitchTest.php"),
    ("docker build", "needs Docker"),
    ("COPY --from", "needs Docker"),
];

fn snippets() -> Vec<Block> {
    blocks().into_iter().filter(|block| block.language == "php").collect()
}

/// The hosts that make a snippet's output: one for each line that ends with a remark ("1    on 10.0.0.1").
fn by_hosts(block: &Block) -> Option<Vec<&str>> {
    block.output.as_deref()?.lines().map(|line| Some(line.split_once("   ")?.0.trim_end())).collect()
}

/// What a PHP with these options prints.
fn run(options: &[String], code: &str) -> String {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), format!("<?php\n{BEFORE}{code}")).expect("the code");
    let mut command = Command::new(std::env::var("PHP").unwrap_or_else(|_| "php".into()));
    command.args(["-n", "-d", "display_errors=1", "-d", "html_errors=0"]).args(options).arg(file.path());
    let output = command.output().expect("php");
    assert!(output.status.success(), "{command:?}: {}", output.status);
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

#[test]
fn snippets_print_what_stands_below_them() {
    let extension = ["-d".to_owned(), format!("extension={}", module().display())];
    let polyfill = ["-d".to_owned(), format!("auto_prepend_file={}", root().join("php/tests/polyfill.php").display())];
    let alone = snippets().into_iter().filter(|block| by_hosts(block).is_none());
    let mut wrong = Vec::new();
    for Block { place, mut text, output, .. } in alone {
        let output = output.unwrap_or_else(|| {
            // It prints nothing, and lets the script go on.
            text.push_str("\necho 'page';");
            "page".into()
        });
        // The polyfill has no rules for requests.
        let polyfill = (!text.starts_with("// This needs the extension.")).then_some(&polyfill);
        for options in [&extension].into_iter().chain(polyfill) {
            let printed = run(options, &text);
            if printed != output {
                wrong.push(format!("{place} with {}:\n{printed}", options[1]));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn hosts_print_what_stands_beside_them() {
    let blocks = snippets();
    let clusters: Vec<(&Block, Vec<&str>)> =
        blocks.iter().filter_map(|block| Some((block, by_hosts(block)?))).collect();
    assert!(!clusters.is_empty());
    for (block, lines) in clusters {
        let mut cluster = Cluster::new(lines.len());
        let code = format!("{BEFORE}{}", block.text);
        let printed: Vec<String> = cluster.hosts.iter_mut().map(|host| host.run(&code).trim_end().to_owned()).collect();
        assert_eq!(printed, lines, "{}", block.place);
        cluster.quit();
    }
}

#[test]
fn every_other_block_is_listed_with_its_reason() {
    let mut used = [false; NOT_RUN.len()];
    for Block { place, language, text, .. } in blocks() {
        // `settings` reads those with entries of ours.
        let is_read = language == "php" || language == "ini" && text.contains("ephpm");
        // `make packages` runs these, on machines that it may change.
        if is_read || language == "sh" && place.starts_with("docs/INSTALL.md") {
            continue;
        }
        let index = NOT_RUN.iter().position(|(beginning, _)| text.starts_with(beginning));
        used[index.unwrap_or_else(|| panic!("{place}: is this to be run? See NOT_RUN"))] = true;
    }
    assert_eq!(used, [true; NOT_RUN.len()], "NOT_RUN has what no page has");
}
