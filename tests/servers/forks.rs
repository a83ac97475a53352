//! CLI scripts can fork while the node is a separate process. Programs that they start keep no node or segment alive.

use std::process::Stdio;

use support::cluster::specs;
use support::fpm::proc::{self, Sleepers};
use support::host::{Host, Spec, php};
use support::sources::root;
use support::{PATIENCE, poll};
use tempfile::TempDir;

use crate::web::facts::printed;

/// The spec of a single-host cluster. Its name is unique, because the test finds its processes by name.
fn alone(dir: &TempDir, runtime: &str) -> Spec {
    let mut spec = specs(1, dir.path()).remove(0);
    spec.name = format!("fork-{}", spec.port);
    spec.ini.insert("node_id".into(), spec.name.clone());
    spec.ini.insert("runtime".into(), runtime.into());
    spec
}

/// Waits until the host has no node and its port and socket are free.
fn nothing_left(spec: &Spec) {
    poll("nothing is left", PATIENCE, || {
        let nodes = proc::nodes(&spec.name);
        let sockets = proc::unix_sockets(&format!("@ephpm_kv/ephpm/127.0.0.1:{}", spec.port));
        let free = proc::port_is_free(spec.port);
        if sockets.is_empty() && free && nodes.is_empty() {
            Ok(())
        } else {
            Err(format!("{nodes:?} {sockets:?} {free}"))
        }
    });
}

#[test]
fn a_script_that_forks_has_its_node_in_a_process_and_ends_with_it() {
    let dir = TempDir::new().expect("a directory");
    let spec = alone(&dir, "process");
    let scripts = [
        ("fork_after.php", vec!["after", "500"], "RESULT 2001 0 0,0,0\n"),
        ("fork_before.php", vec!["before"], "RESULT 5 12 1 0\n"),
    ];
    for (script, arguments, expected) in scripts {
        let mut command = php(&spec);
        command.arg(root().join("tests/php").join(script)).args(arguments).stdin(Stdio::null());
        let output = command.output().expect("php runs");
        let text = printed(&output);
        assert!(text.ends_with(expected), "{script}: {text}");
        nothing_left(&spec);
    }
}

#[test]
fn the_node_keeps_nothing_of_the_heap_of_its_script() {
    let dir = TempDir::new().expect("a directory");
    let mut host = Host::start(&alone(&dir, "process"));
    host.run(
        "$GLOBALS['rows'] = array_map(fn($n) => str_repeat('x', 1000) . $n, range(1, 80000)); ephpm_kv_incr('k');",
    );
    let node = proc::status_number(host.nodes()[0], "RssAnon");
    assert!(node < 20_000 && proc::status_number(host.pid(), "RssAnon") > 80_000, "{node} KiB");
}

#[test]
fn background_processes_keep_neither_node_nor_segment() {
    for runtime in ["thread", "process"] {
        let dir = TempDir::new().expect("a directory");
        let spec = alone(&dir, runtime);
        let mut host = Host::start(&spec);
        host.wait_ready(1);
        let code = "echo exec('sleep 600 >/dev/null 2>&1 </dev/null & echo $!'), ' ';
            $process = proc_open(['sh', '-c', 'sleep 600 >/dev/null 2>&1 </dev/null & echo $!'], [1 => ['pipe', 'w']], $pipes);
            echo trim(stream_get_contents($pipes[1]));
            proc_close($process);";
        let sleepers = Sleepers::read(&host.run(code));
        assert_eq!(sleepers.0.len(), 2);
        for pid in &sleepers.0 {
            poll("it sleeps", PATIENCE, || {
                let comm = proc::comm(*pid);
                if comm == "sleep" { Ok(()) } else { Err(comm) }
            });
            for (number, link) in proc::descriptors(*pid) {
                assert!(
                    !link.contains("memfd:") && !link.starts_with("socket:"),
                    "{pid}: descriptor {number} is {link}"
                );
            }
        }
        assert!(host.quit().success());
        nothing_left(&spec);
        assert!(sleepers.0.iter().all(|pid| proc::alive(*pid)), "they were to outlive the host");
    }
}
