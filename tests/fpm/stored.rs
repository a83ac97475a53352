//! What users have stored with a release opens whole. `tests/stored/VERSION/` has the files that it has written.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use kv_store::segment::descriptors::Descriptors;
use support::fpm::master::{Fpm, Plan, php};
use support::fpm::{becomes, plans, ready, settled, standalone, start_all};
use support::host::released_module;
use support::sources::root;
use tempfile::TempDir;

use crate::operator::kv;

const SEGMENT: &str = "segment.gz";
const SNAPSHOT: &str = "snapshot";
const EXPORT: &str = "export.jsonl";

/// The hosts of the cluster that writes the files. Its counters grow once for each.
const HOSTS: usize = 3;

/// Each release with its commit, from the oldest on.
fn releases() -> Vec<(String, String)> {
    let list = fs::read_to_string(root().join("packaging/releases.txt")).expect("the releases");
    let rows = list.lines().filter(|line| !line.starts_with('#')).map(|line| line.split(' ').collect::<Vec<_>>());
    rows.map(|words| (words[0].to_owned(), words[1].to_owned())).collect()
}

/// What a release can write.
fn files_of(release: &str) -> &'static [&'static str] {
    match release {
        "0.1.0" => &[SEGMENT],
        "0.2.0" | "0.3.0" => &[SEGMENT, SNAPSHOT],
        _ => &[SEGMENT, SNAPSHOT, EXPORT],
    }
}

/// An expression that makes a call of `stored.php`.
fn stored(call: &str) -> String {
    format!("[require_once 'stored.php', {call}][1]")
}

fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Shrinks a cluster of the release to one host, and keeps what that host has.
fn write_files(release: &str, commit: &str, folder: &Path) {
    fs::create_dir_all(folder).expect("a folder");
    let released = |plan: Plan| Plan { module: released_module(release), ..plan.set("memory", "4M") };
    let mut hosts = start_all(&plans(HOSTS).into_iter().map(released).collect::<Vec<_>>());
    assert_eq!(hosts[0].client(0).eval(&stored("store_keys()")), "true");
    loop {
        let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
        ready(&clients, hosts.len());
        becomes(&clients[0], "[ephpm_kv_cas('probe', 'never', 'x'), ephpm_kv_degraded()]", "[false,false]");
        assert_eq!(clients[0].eval(&stored("count_on()")), "true");
        settled(&clients, &(1..=20).map(|number| format!("down:{number}")).collect::<Vec<_>>());
        if hosts.len() == 1 {
            break;
        }
        hosts.pop().expect("a host").terminate();
    }
    let host = hosts.remove(0);
    if files_of(release).contains(&EXPORT) {
        let command = host.path().join("ephpm-kv");
        let source =
            output(Command::new("git").current_dir(root()).args(["show", &format!("{commit}:php/bin/ephpm-kv")]));
        fs::write(&command, source).expect("the released command");
        output(php(host.path()).arg(command).arg("export").arg(folder.join(EXPORT)));
    }
    let snapshot = files_of(release).contains(&SNAPSHOT).then(|| support::fpm::snapshot_path(&host));
    let memory = host.memory();
    let _stopped = host.terminate();
    fs::write(folder.join(SEGMENT), output(Command::new("gzip").arg("-9").stdin(memory))).expect("the segment");
    if let Some(snapshot) = snapshot {
        fs::copy(snapshot, folder.join(SNAPSHOT)).expect("the snapshot");
    }
}

/// Starts a master as a reload does, with the descriptors of its former segment.
fn start_with_segment(plan: Plan, file: &Path) -> Fpm {
    let bytes = output(Command::new("gzip").arg("-dc").arg(file));
    let descriptors = Descriptors::create(bytes.len()).expect("a segment");
    File::from(descriptors.memory.try_clone().expect("a descriptor")).write_all(&bytes).expect("its content");
    descriptors.set_inherited(true);
    Fpm::start(&Plan { env: vec![("EPHPM_KV_SEGMENT", descriptors.describe().expect("their numbers"))], ..plan })
}

fn start_with_snapshot(plan: Plan, file: &Path) -> Fpm {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().join(SNAPSHOT);
    fs::copy(file, &path).expect("a copy");
    let plan = plan.set("snapshot", &path.display().to_string());
    Fpm::start_in(&plan, dir)
}

fn start_and_import(plan: Plan, file: &Path) -> Fpm {
    let host = Fpm::start(&plan);
    host.client(0).eval("ephpm_kv_exists('start')");
    kv(&host, &format!("import {}", file.display()));
    host
}

fn assert_files_open(release: &str, folder: &Path) {
    for name in files_of(release) {
        let start = match *name {
            SEGMENT => start_with_segment,
            SNAPSHOT => start_with_snapshot,
            _ => start_and_import,
        };
        for plan in [standalone(), plans(1).remove(0)] {
            let host = start(plan, &folder.join(name));
            let differences = host.client(0).eval(&stored(&format!("differences({HOSTS})")));
            assert_eq!(differences, "[]", "{name} of {release}");
        }
    }
}

/// The segments have the locks of glibc on x86-64.
#[test]
#[cfg(all(target_arch = "x86_64", target_env = "gnu"))]
fn the_stored_files_of_each_release_open_whole() {
    for (release, _) in releases() {
        assert_files_open(&release, &root().join("tests/stored").join(&release));
    }
}

/// A new release needs its folder of `target/stored/` in `tests/stored/`.
#[test]
fn the_files_that_each_released_module_writes_open_whole() {
    for (release, commit) in releases() {
        let folder = root().join("target/stored").join(&release);
        write_files(&release, &commit, &folder);
        assert_files_open(&release, &folder);
    }
}
