//! The snapshot's disk hangs or is slow. `snapshot_disk.c` plays that disk.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use support::fpm::master::{Fpm, Plan};
use support::fpm::{becomes, need_root, next_snapshot, plans, proc, ready, snapshot_path, standalone};
use support::sources::root;
use support::{PATIENCE, poll};
use tempfile::TempDir;

/// After this time the module takes a call for hanging.
const HANG: Duration = Duration::from_secs(2);

struct Disk(TempDir);

impl Disk {
    fn new() -> Self {
        let dir = TempDir::new().expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("permissions");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-o"]).arg(dir.path().join("disk.so"));
        cc.arg(format!("-DDISK={:?}", dir.path()));
        cc.arg(root().join("tests/fpm/snapshot_disk.c")).arg("-ldl");
        assert!(cc.status().expect("a C compiler").success());
        Self(dir)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Starts a host with its state directory on this disk, and counts `n` to 1.
    fn host(&self, mut plan: Plan, patience: Duration) -> Fpm {
        plan.env.push(("LD_PRELOAD", self.path("disk.so")));
        plan.env.push(("STATE_DIRECTORY", self.path("data")));
        plan.env.push(("EPHPM_KV_TEST_DISK_MS", patience.as_millis().to_string()));
        let host = Fpm::start(&plan);
        assert_eq!(count(&host), 1);
        next_node(&host, 0);
        host
    }

    fn begin(&self, fault: &str) {
        fs::write(self.path(fault), "").expect("a file");
    }

    fn end(&self, fault: &str) {
        fs::remove_file(self.path(fault)).expect("a file");
    }

    fn wait_for_hang(&self) {
        poll("a call hangs", PATIENCE, || fs::metadata(self.path("hung")).map_err(|error| error.to_string()));
    }
}

fn count(host: &Fpm) -> i64 {
    host.client(0).incr("n").0
}

/// Waits for a node other than `old`, and returns its process.
fn next_node(host: &Fpm, old: u32) -> u32 {
    poll("another node", PATIENCE, || {
        let node = host.client(0).eval("ephpm_kv_info()['node_pid']").parse().expect("a number");
        if [0, old].contains(&node) { Err(host.log()) } else { Ok(node) }
    })
}

fn wait_for_end(node: u32) {
    poll("the end of the node", PATIENCE, || proc::has_ended(node).then_some(()).ok_or_else(String::new));
}

fn reload_with(host: &mut Fpm, name: &str, value: &str) {
    host.plan.ini.insert(name.into(), value.into());
    host.reload();
}

fn logs(host: &Fpm, words: &str) {
    poll(words, PATIENCE, || host.log().contains(words).then_some(()).ok_or_else(|| host.log()));
}

#[test]
fn a_reload_replaces_a_node_whose_write_hangs() {
    let disk = Disk::new();
    // The reload must not even wait for the usual time.
    let mut host = disk.host(plans(1).remove(0).set("snapshot_interval", "1"), 3 * PATIENCE);
    let old = next_node(&host, 0);
    disk.begin("frozen");
    disk.wait_for_hang();
    reload_with(&mut host, "snapshot_interval", "2");
    next_node(&host, old);
    ready(&[host.client(0)], 1);
    assert_eq!(count(&host), 2);
    logs(&host, "the reload does not wait for the disk");

    disk.end("frozen");
    wait_for_end(old);
    let file = snapshot_path(&host);
    let stopped = host.terminate();
    assert_eq!(file.with_file_name("").read_dir().expect("a directory").count(), 1, "a draft is left");
    assert_eq!(count(&stopped.start()), 3);
}

#[test]
fn a_master_without_a_node_reloads_on_a_frozen_disk() {
    let disk = Disk::new();
    let host = disk.host(standalone(), HANG);
    disk.begin("frozen");
    proc::kill_nodes(&host.plan.name);
    host.reload();
    logs(&host, "giving up the last snapshot");
    assert_eq!(count(&host), 2);
}

#[test]
fn a_reload_into_another_size_keeps_the_keys_on_a_frozen_disk() {
    let disk = Disk::new();
    let mut host = disk.host(standalone(), HANG);
    disk.begin("frozen");
    reload_with(&mut host, "memory", "48M");
    logs(&host, "giving up the last snapshot");
    assert_eq!(count(&host), 2);
}

#[test]
fn a_stop_on_a_frozen_disk_ends_and_leaves_the_previous_file_to_the_next_server() {
    let disk = Disk::new();
    let mut host = disk.host(standalone(), HANG).terminate().start();
    assert_eq!(count(&host), 2);
    let old = next_node(&host, 0);
    // From now on, the master cannot end the node's reservation of the file.
    host.reload();
    disk.begin("frozen");
    host.signal(libc::SIGTERM);
    assert!(host.wait().success());
    logs(&host, "giving up the last snapshot");

    let host = host.stopped().start();
    assert_eq!(host.client(0).eval("ephpm_kv_incr_by('n', 10)"), "11");
    assert!(!proc::has_ended(old));
    disk.end("frozen");
    wait_for_end(old);
    assert_eq!(count(&host.terminate().start()), 12);
}

#[test]
fn a_running_host_reports_a_frozen_disk_and_writes_again_after_it() {
    let disk = Disk::new();
    let host = disk.host(standalone().set("snapshot_interval", "1"), HANG);
    disk.begin("frozen");
    assert_eq!(count(&host), 2);
    becomes(&host.client(0), "ephpm_kv_info()['snapshot_error']", "\"the disk does not answer\"");
    disk.end("frozen");
    logs(&host, "snapshots are written again");
    next_snapshot(&host.client(0));
    assert_eq!(count(&host.crash().start()), 3);
}

/// A network disk is asked at each close. With such a descriptor, no worker could end while that disk hangs.
#[test]
fn no_php_process_keeps_the_loaded_file_open_as_root() {
    need_root();
    let disk = Disk::new();
    let host = disk.host(standalone(), HANG).terminate().start();
    assert_eq!(count(&host), 2);
    let file = snapshot_path(&host).display().to_string();
    for process in host.workers().into_iter().chain([host.master()]) {
        let descriptors = proc::descriptors(process);
        assert!(!descriptors.iter().any(|(_, link)| link.starts_with(&file)), "{descriptors:?}");
    }
}

#[test]
fn a_start_on_a_hanging_disk_waits_for_its_keys() {
    for fault in ["unreadable", "lost"] {
        let disk = Disk::new();
        let stopped = disk.host(standalone(), HANG).terminate();
        disk.begin(fault);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                disk.wait_for_hang();
                // The length of the fault.
                std::thread::sleep(HANG * 3 / 2);
                disk.end(fault);
            });
            assert_eq!(count(&stopped.start()), 2, "{fault}");
        });
    }
}

#[test]
fn a_slow_disk_gets_the_whole_last_snapshot() {
    let disk = Disk::new();
    let host = disk.host(standalone().set("memory", "64M"), HANG);
    // One sync of all this would take twice the patience.
    host.client(0).eval("array_map(fn($i) => ephpm_kv_set(\"v$i\", random_bytes(10000)), range(1, 700))");
    disk.begin("slow");
    let host = host.terminate().start();
    assert_eq!(host.client(0).eval("ephpm_kv_info()['entries']"), "701");
}
