//! Asks the kernel to run the node ahead of busy PHP workers, and measures how long it still waits. See
//! `docs/design/load.md`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kv_store::segment::Segment;
use kv_store::segment::table::NodeState;
use rustix::process::{Resource, getpriority_process, getrlimit};

use crate::node::parts::rest::every;

/// The time between two looks at the load, in milliseconds.
const WATCH_EVERY_MS: u64 = 200;

/// The niceness that the node asks for. It then weighs as much as nine workers.
const NICENESS: i32 = -10;

/// The shortest time slice that the kernel allows, in nanoseconds. From Linux 6.12 on, a thread with a shorter slice
/// than the others runs first when it wakes.
const SLICE_NS: u64 = 100_000;

/// Gives this thread a short slice, and the lowest niceness down to [`NICENESS`] that it may have. A refusal only leaves
/// the node as slow as a worker, which [`cpu_wait_ns`] shows.
pub fn run_first() {
    // SAFETY: no memory is involved. musl does not wrap this call.
    let policy = unsafe { libc::syscall(libc::SYS_sched_getscheduler, 0) };
    // Any other policy is the operator's choice.
    if policy != libc::SCHED_OTHER.into() {
        return;
    }
    let thread = rustix::thread::gettid().as_raw_nonzero().get();
    let present = getpriority_process(None).unwrap_or(0);
    let allowed = 20 - getrlimit(Resource::Nice).current.unwrap_or(40).min(40) as i32;
    try_under_filter(|| {
        let wishes = [NICENESS, allowed.max(NICENESS), present];
        wishes.into_iter().find(|niceness| set_attributes(thread, present.min(*niceness)));
    });
}

/// Runs `ask`, in a child if this process has a filter of system calls. It must make only system calls.
pub fn try_under_filter(ask: impl Fn()) {
    // SAFETY: no memory is involved.
    let has_filter = unsafe { libc::prctl(libc::PR_GET_SECCOMP) } > 0;
    if has_filter { in_a_child(ask) } else { ask() }
}

fn set_attributes(thread: libc::pid_t, niceness: i32) -> bool {
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: 0,
        // The threads that the node starts later must not run ahead of the workers too.
        sched_flags: libc::SCHED_FLAG_RESET_ON_FORK as u64,
        sched_nice: niceness,
        sched_priority: 0,
        sched_runtime: SLICE_NS,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the kernel reads `size` bytes of a live value.
    unsafe { libc::syscall(libc::SYS_sched_setattr, thread, &raw const attributes, 0) == 0 }
}

/// A filter such as systemd's `SystemCallFilter=~@resources` kills the process that asks. That must not be this one.
fn in_a_child(ask: impl Fn()) {
    // SAFETY: without flags this is a fork with no exit signal, so PHP does not see it. The child makes only system
    // calls, and so needs no lock that another thread may hold.
    unsafe {
        match libc::syscall(libc::SYS_clone, 0_usize, 0_usize, 0_usize, 0_usize, 0_usize) {
            -1 => {}
            0 => {
                libc::prctl(libc::PR_SET_DUMPABLE, 0_usize);
                ask();
                libc::_exit(0);
            }
            child => _ = libc::waitpid(child as libc::pid_t, std::ptr::null_mut(), libc::__WCLONE),
        }
    }
}

/// Follows the load of the host until the node ends. It must run on the node's thread.
pub async fn watch(segment: Arc<Segment>) {
    let delays = &segment.annex().delays;
    let schedstat = File::open("/proc/thread-self/schedstat").ok();
    let is_process = rustix::thread::gettid() == rustix::process::getpid();
    let mut published_ns = 0;
    let mut tick = every(WATCH_EVERY_MS);
    let giving_way = || delays.master_giving_way.load(Ordering::Relaxed);
    let mut reported = giving_way();
    loop {
        tick.tick().await;
        if let Some(total_ns) = schedstat.as_ref().and_then(cpu_wait_ns) {
            delays.node_cpu_wait_ns.fetch_add(total_ns.saturating_sub(published_ns), Ordering::Relaxed);
            published_ns = total_ns;
        }
        // Outside a CPU cgroup, Linux divides the processors by session. In its own, a node process weighs as much as all
        // workers together. On an idle host it stays with them, where a caller's yield lets it run.
        if is_process && delays.is_busy() && segment.table().state() == NodeState::Ready {
            // It fails if the node has its session already.
            let _ = rustix::process::setsid();
        }
        let master = giving_way();
        if std::mem::replace(&mut reported, master) != master {
            tracing::warn!(master, "the workers lower their priority, because the node waits for a processor");
        }
    }
}

/// The kernel's count of the time in which the node's thread could run, and had no processor.
fn cpu_wait_ns(schedstat: &File) -> Option<u64> {
    let mut text = [0; 64];
    let len = schedstat.read_at(&mut text, 0).ok()?;
    str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has the kernel kill the process if this thread, or a child of it, calls `sched_setattr`.
    fn forbid_the_call() {
        let step = |code: u32, k: u32, jf: u8| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut steps = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            step(libc::BPF_JMP | libc::BPF_JEQ, libc::SYS_sched_setattr as u32, 1),
            step(libc::BPF_RET, libc::SECCOMP_RET_KILL_PROCESS, 0),
            step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        ];
        let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
        // SAFETY: the kernel copies the program, which lives through the call.
        unsafe {
            assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize), 0);
            assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &raw const program), 0);
        }
    }

    /// The niceness of a new thread after `work`.
    fn niceness_after(work: fn()) -> i32 {
        let run = move || {
            work();
            getpriority_process(None).unwrap()
        };
        std::thread::spawn(run).join().unwrap()
    }

    #[test]
    fn the_node_takes_the_priority_that_it_may_have() {
        let allowed = niceness_after(|| _ = rustix::process::setpriority_process(None, NICENESS));
        assert!(niceness_after(run_first) <= allowed);
    }

    #[test]
    fn a_child_can_change_the_nodes_priority() {
        let ask = || {
            let thread = rustix::thread::gettid().as_raw_nonzero().get();
            in_a_child(|| _ = set_attributes(thread, 19));
        };
        assert_eq!(niceness_after(ask), 19);
    }

    #[test]
    fn a_filter_that_kills_leaves_the_node_alive() {
        let under_filter = || {
            forbid_the_call();
            run_first();
        };
        assert_eq!(niceness_after(under_filter), niceness_after(|| ()));
    }
}
