//! In a CPU cgroup, as in a container, busy workers lower their priority for the node.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use kv_store::clock::Clock;
use kv_store::segment::proc_stat::ProcStat;
use support::fpm::master::{Fpm, Pool};
use support::fpm::{need_root, plans, start_all};
use support::{PATIENCE, poll, signal};

const NICENESS: usize = 19;

struct Cgroup(PathBuf);

impl Cgroup {
    fn of(name: &str, pids: impl IntoIterator<Item = u32>) -> Self {
        let top = ["/sys/fs/cgroup/cpu", "/sys/fs/cgroup"].map(PathBuf::from).into_iter().find(|top| top.exists());
        let group = Self(top.expect("cgroups").join(name));
        fs::create_dir(&group.0).expect("a new cgroup");
        pids.into_iter().for_each(|pid| fs::write(group.0.join("cgroup.procs"), pid.to_string()).expect("a move"));
        group
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

fn field(pid: u32, field: usize) -> u64 {
    ProcStat::of(pid).expect("a process").number(field).expect("a field")
}

/// A host with one worker. It shares a cgroup with the `others`.
fn host_beside(others: &[u32]) -> (Fpm, Cgroup) {
    need_root();
    let host = start_all(&[plans(1).remove(0).pools([Pool::new("www", 1, "www-data")])]).remove(0);
    let own = [vec![host.master()], host.workers(), host.nodes()].concat();
    let group = Cgroup::of(&host.plan.name, own.iter().chain(others).copied());
    (host, group)
}

/// Returns the niceness of the worker in a request that has found its node late.
fn niceness_at_a_peak(host: &Fpm) -> u64 {
    let (node, segment) = (host.nodes()[0] as i32, host.segment());
    signal(node, libc::SIGSTOP);
    // These delays last until the request has come, however slow the machine is.
    let later_ms = Clock::System.now_ms() + PATIENCE.as_millis() as u64;
    (0..9).for_each(|step| segment.annex().delays.note_timer(Duration::from_millis(20), later_ms + 100 * step));
    host.client(0).eval("1");
    signal(node, libc::SIGCONT);
    field(host.workers()[0], NICENESS)
}

#[test]
fn workers_give_way_to_a_late_node_and_so_do_their_successors_in_a_cpu_cgroup() {
    let (host, _group) = host_beside(&[]);
    let usual = field(host.master(), NICENESS);
    let lowered = 19.min(usual + 10);
    assert_eq!(niceness_at_a_peak(&host), lowered);
    assert_eq!(niceness_at_a_peak(&host), lowered);
    assert_eq!(field(host.nodes()[0], NICENESS), usual);
    let first = host.workers()[0];
    signal(first as i32, libc::SIGKILL);
    let next =
        poll("a new worker", PATIENCE, || host.workers().into_iter().find(|it| *it != first).ok_or("none".into()));
    host.client(0).eval("1");
    assert_eq!(field(next, NICENESS), lowered);
    poll("the log line", PATIENCE, || {
        host.log().contains("the workers lower their priority").then_some(()).ok_or(host.log())
    });
}

#[test]
fn workers_keep_their_priority_beside_another_program_in_a_cpu_cgroup() {
    let mut job = Command::new("sleep").arg("infinity").spawn().expect("a program");
    let (host, _group) = host_beside(&[job.id()]);
    let niceness = niceness_at_a_peak(&host);
    job.kill().and_then(|()| job.wait()).expect("its end");
    assert_eq!(niceness, field(host.master(), NICENESS));
}
