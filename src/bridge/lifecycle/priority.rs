//! Lowers the priority of a server's workers, so that a node without privileges gets a processor. See
//! `docs/design/load.md`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use kv_node::try_under_filter;
use kv_store::segment::proc_stat::ProcStat;
use kv_store::segment::{cgroup, stdio};
use kv_store::signals::with_signals_blocked;
use kv_store::store::Store;
use rustix::process::{Pid, getpid, getpriority_process, setpriority_process};

/// What a worker adds to its niceness. The node then weighs as much as nine workers.
const STEP: i32 = 10;

/// The field of [`ProcStat`] with the parent's id.
const PARENT: usize = 4;

/// In a container, this process may only reap the others.
const INIT: u32 = 1;

/// Another program in the cgroup may end, so a worker looks again after so many milliseconds.
const LOOK_EVERY_MS: u64 = 10_000;

/// In coarse monotonic milliseconds.
static NEXT_LOOK_MS: AtomicU64 = AtomicU64::new(0);
static HAS_GIVEN_WAY: AtomicBool = AtomicBool::new(false);

/// Call it in a forked worker, when a request begins. Only root could take the change back.
pub(crate) fn give_way_to_node(store: &Store) {
    let delays = &store.annex().delays;
    let master = std::os::unix::process::parent_id;
    let now_ms = store.now_ms();
    if delays.is_busy() && delays.are_lasting(now_ms) && now_ms >= NEXT_LOOK_MS.load(Relaxed) {
        NEXT_LOOK_MS.store(now_ms + LOOK_EVERY_MS, Relaxed);
        let node = store.table().node_pid.load(Relaxed);
        if delays.master_giving_way.load(Relaxed) != master() && only_node_gains(master(), node) {
            delays.master_giving_way.store(master(), Relaxed);
        }
    }
    // All workers follow the first, so that none outweighs the others.
    let giving_way = delays.master_giving_way.load(Relaxed);
    if giving_way != 0 && !HAS_GIVEN_WAY.swap(true, Relaxed) && giving_way == master() {
        let me = getpid();
        let present = getpriority_process(None).unwrap_or(0);
        with_signals_blocked(|| try_under_filter(|| _ = setpriority_process(Some(me), present + STEP)));
    }
}

/// Whether `node` has no higher priority than this worker, and shares its processors only with the server of `master`.
fn only_node_gains(master: u32, node: u32) -> bool {
    let _stdio = stdio::reserve();
    let parent_of = |pid| ProcStat::of(pid).ok()?.number(PARENT);
    let name_of = |pid| std::fs::read(format!("/proc/{pid}/comm")).ok();
    // An entry point leaves its background jobs to the master too.
    let is_worker = |pid| parent_of(pid) == Some(master.into()) && name_of(pid) == name_of(std::process::id());
    let belongs = |pid: &u32| [INIT, master, node].contains(pid) || is_worker(*pid);
    let niceness = |pid| getpriority_process(pid).ok();
    niceness(Pid::from_raw(node as i32)) >= niceness(None)
        && cgroup::cpu_processes()
            .is_some_and(|all| all.contains(&master) && all.contains(&node) && all.iter().all(belongs))
}
