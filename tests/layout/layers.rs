//! Holds the code to its layers: crates and modules import strictly downward, and only named ones touch the outside.

use support::sources::{PRODUCT, Source, product, root, without_tests};

/// The top-level modules of a crate, or of a folder in it, by layer, lowest first. A module may import what stands in a
/// lower layer.
const LAYERS: [(&str, &[&[&str]]); 8] = [
    ("src", &[&["bridge"], &["php"]]),
    (
        "crates/node/src",
        &[
            &["slots", "task"],
            &["health", "lease", "parting", "turn", "wait"],
            &["gap"],
            &["absences", "busy", "caller", "inspect", "lifecycle", "peers"],
            &["direct", "drain"],
            &["replicator", "session"],
            &["hinted_handoff"],
            &["router"],
            &["ownership"],
            &["node"],
        ],
    ),
    ("crates/net/src", &[&["buffer", "random"], &["wire", "seal"], &["cluster", "dataplane"]]),
    ("crates/request_limits/src", &[&["parse", "variables"], &["rules"], &["request"]]),
    (
        "crates/request_limits/src/parse",
        &[&["address", "forwarded", "typed"], &["rate", "status_ranges"], &["calendar", "location"], &["settings"]],
    ),
    (
        "crates/request_limits/src/rules",
        &[
            &["keys", "limit"],
            &["secret"],
            &["version"],
            &["entry"],
            &["lineage"],
            &["catalog"],
            &["group"],
            &["change", "plan"],
        ],
    ),
    ("crates/request_limits/src/request", &[&["client", "fields", "statuses"], &["blocks", "proxy_watch"]]),
    (
        "crates/store/src",
        &[
            &["named_enum", "zone"],
            &["clock", "error", "kind", "outcomes", "placement", "ratelimit", "reason", "signals", "stamp", "term"],
            &["series"],
            &["log_throttle", "metrics", "record"],
            &["config"],
            &["segment"],
            &["store"],
            &["snapshot"],
        ],
    ),
];

/// The crates, by their `src` folders, that may depend on a package. The compiler keeps it out of the others.
const DEPENDENTS: [(&str, &[&str]); 5] = [
    ("ext-php-rs", &["src"]),
    ("kv_node", &["src"]),
    ("kv_net", &["src", "crates/node/src"]),
    ("tokio", &["crates/node/src", "crates/net/src"]),
    ("chitchat", &["crates/net/src"]),
];

fn without_comment(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

/// Fails with every line of code that `wrong` picks. It gets the file's path and the line.
fn none(what: &str, wrong: impl Fn(&str, &str) -> bool) {
    let mut found = Vec::new();
    for Source { path, text } in product() {
        let lines = text.lines().map(without_comment).enumerate().filter(|(_, line)| wrong(&path, line));
        found.extend(lines.map(|(index, line)| format!("{path}:{}: {}", index + 1, line.trim())));
    }
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
}

/// Whether `path` begins with one of `places`. Fails if one of them does not exist, since it would then match nothing.
fn is_in(path: &str, places: &[&str]) -> bool {
    for place in places {
        assert!(root().join(place).exists(), "{place} has moved");
    }
    places.iter().any(|place| path.starts_with(place))
}

/// The top-level modules that the code of a file names. `file` is its path in the crate's `src`.
fn imports(file: &str, code: &str) -> Vec<String> {
    let depth = file.trim_end_matches("/mod.rs").split('/').count();
    let code = code.replace("$crate::", "").replace(&"super::".repeat(depth), "crate::");
    let word = |text: &str| -> String { text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect() };
    let mut found = Vec::new();
    for rest in code.split("crate::").skip(1) {
        let Some(group) = rest.strip_prefix('{') else {
            found.push(word(rest));
            continue;
        };
        let (mut depth, mut start) = (0, true);
        for (index, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                ',' if depth == 0 => start = true,
                c if start && !c.is_whitespace() => {
                    found.push(word(&group[index..]));
                    start = false;
                }
                _ => {}
            }
        }
    }
    found
}

/// Rewrites the code of a file in `folder` as if the folder were a crate. Paths that leave the folder lose `crate::`:
/// the layers of the real crate check those.
fn rooted_in(folder: &str, code: &str) -> String {
    let Some((_, module)) = folder.split_once("src/") else { return code.to_owned() };
    let parts = code.split(&format!("crate::{module}::")).map(|part| part.replace("crate::", "")).collect::<Vec<_>>();
    parts.join("crate::")
}

#[test]
fn imports_within_a_folder_are_found() {
    let code = "use super::b::B;\nuse crate::rules::c::C;\nuse crate::parse::d::D;";
    assert_eq!(imports("a.rs", &rooted_in("crates/x/src/rules", code)), ["b", "c"]);
    assert_eq!(rooted_in("crates/x/src", code), code);
}

#[test]
fn imports_are_found() {
    assert_eq!(imports("a.rs", "use crate::store::Store;"), ["store"]);
    assert_eq!(imports("a.rs", "use crate::{\n    store::{Store, Key},\n    wire,\n};"), ["store", "wire"]);
    assert_eq!(imports("a.rs", "let x = crate::node::run(crate::clock::now());"), ["node", "clock"]);
    assert_eq!(imports("a/mod.rs", "use super::router::Router;"), ["router"]);
    assert_eq!(imports("a/b.rs", "use super::c;\nuse super::super::router::Router;"), ["router"]);
    assert_eq!(imports("a.rs", "use std::fmt;"), [""; 0]);
}

#[test]
fn only_test_modules_are_left_out() {
    let text = "#[cfg(test)]\nmod a;\nfn b() {\n}\n#[cfg(test)]\nmod tests {\n    fn c() {\n    }\n}\nfn d() {}\n";
    assert_eq!(without_tests(text), "#[cfg(test)]\nmod a;\nfn b() {\n}\n#[cfg(test)]\n\n\n\n\nfn d() {}\n");
}

#[test]
fn every_crate_is_read() {
    let crates = std::fs::read_dir(root().join("crates")).expect("crates");
    let names = crates.map(|entry| entry.expect("a crate").file_name());
    for name in names.filter(|name| name != "simulation" && name != "skeptic") {
        let folder = format!("crates/{}/src", name.display());
        assert!(PRODUCT.contains(&folder.as_str()), "{folder} is not among the product's sources");
    }
}

#[test]
fn modules_import_strictly_downward() {
    let mut wrong = Vec::new();
    for (folder, layers) in LAYERS {
        let layer = |module: &str| layers.iter().position(|modules| modules.contains(&module));
        let mut seen = 0;
        for Source { path, text } in product() {
            let Some(file) = path.strip_prefix(&format!("{folder}/")) else { continue };
            if ["lib.rs", "mod.rs"].contains(&file) {
                continue;
            }
            let module = file.split(['/', '.']).next().expect("a name");
            let own = layer(module).unwrap_or_else(|| panic!("{path} is in no layer"));
            let code: Vec<&str> = text.lines().map(without_comment).collect();
            let code = rooted_in(folder, &code.join("\n"));
            for import in imports(file, &code).into_iter().filter(|import| import != module) {
                seen += 1;
                if layer(&import).is_none_or(|theirs| theirs >= own) {
                    wrong.push(format!("{path} imports {import}"));
                }
            }
        }
        assert!(seen > 0, "{folder} is not being read");
    }
    assert!(wrong.is_empty(), "imports that do not go down:\n{}", wrong.join("\n"));
}

#[test]
fn the_folders_of_the_node_import_strictly_downward() {
    let folders = ["parts", "history", "requests", "tasks", "process"];
    for (at, folder) in folders.iter().enumerate() {
        let place = format!("crates/node/src/node/{folder}");
        none("an import from a higher folder", |path, line| {
            let names =
                |higher: &&str| ["node", "super"].iter().any(|from| line.contains(&format!("{from}::{higher}")));
            line.contains("::") && folders[at + 1..].iter().any(names) && is_in(path, &[&place])
        });
    }
}

#[test]
fn only_the_upper_crates_depend_on_php_and_tokio() {
    for (package, expected) in DEPENDENTS {
        let depends = |folder: &&str| {
            let manifest = std::fs::read_to_string(root().join(folder).with_file_name("Cargo.toml")).expect(folder);
            let own = manifest.split("\n[workspace]").next().unwrap_or_default();
            own.lines().any(|line| line.split([' ', '.']).next() == Some(package))
        };
        assert_eq!(PRODUCT.into_iter().filter(depends).collect::<Vec<_>>(), expected, "{package}");
    }
}

#[test]
fn only_php_knows_zend() {
    none("ext_php_rs outside php/", |path, line| line.contains("ext_php_rs") && !is_in(path, &["src/php"]));
}

#[test]
fn only_cluster_knows_chitchat() {
    none("chitchat outside cluster/", |path, line| {
        ["use chitchat", "chitchat::"].iter().any(|name| line.contains(name))
            && !is_in(path, &["crates/net/src/cluster"])
    });
}

#[test]
fn only_the_edges_touch_sockets() {
    // A module may name a socket's type. It must not create a socket.
    let types = ["TcpListener", "TcpStream", "TcpSocket", "UdpSocket", "UnixListener", "UnixStream", "UnixDatagram"];
    let edges = [
        "crates/net/src/dataplane",
        "crates/net/src/cluster/transport.rs",
        "src/bridge",
        // The store rings the bell, so that half of it lies below the data plane.
        "crates/store/src/segment/bell.rs",
        // A pair of sockets holds a descriptor, and reaches nothing.
        "crates/store/src/snapshot/parked.rs",
        // The system log is a socket, too.
        "crates/node/src/node/process/log.rs",
    ];
    none("sockets outside the edges", |path, line| {
        let makes = types.iter().any(|name| line.contains(&format!("{name}::")));
        let tokio = line.contains("tokio::net") && !line.contains("tokio::net::lookup_host");
        (makes || tokio) && !is_in(path, &edges)
    });
}

/// The code that computes and never waits.
const PURE: [&str; 7] = [
    "crates/store",
    "crates/request_limits",
    "crates/net/src/wire",
    "crates/net/src/seal",
    "crates/node/src/caller",
    "crates/node/src/lifecycle",
    "crates/node/src/ownership/decide",
];

#[test]
fn the_pure_layers_never_await() {
    none("waiting in a pure layer", |path, line| {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.any(|word| ["await", "async"].contains(&word)) && is_in(path, &PURE)
    });
}

#[test]
fn only_clock_reads_clocks() {
    let clock = "crates/store/src/clock.rs";
    none("the wall clock outside clock", |path, line| {
        // A robust mutex's timeout is an instant of the kernel's clock.
        ["SystemTime", "clock_gettime", "CLOCK_REALTIME"].iter().any(|name| line.contains(name))
            && !is_in(path, &[clock, "crates/store/src/segment/mutex.rs"])
    });
    // Timeouts of waits are durations of the process, not deadlines of keys: those are kept below the edges.
    none("std::time::Instant where deadlines are kept", |path, line| {
        line.contains("Instant::now") && is_in(path, &PURE) && !is_in(path, &[clock, "crates/store/src/snapshot"])
    });
}
