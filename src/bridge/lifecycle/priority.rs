//! Lowers the priority of busy workers, so that a node without privileges gets a processor. See `docs/design/load.md`.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use kv_node::try_under_filter;
use kv_store::segment::proc_stat::ProcStat;
use kv_store::segment::{Segment, cgroup, stdio};
use rustix::process::{Pid, getpid, getpriority_process, setpriority_process};

use super::process::NAME;

/// The node then weighs as much as nine workers.
const NICENESS: i32 = 10;

/// The fields of [`ProcStat`] with the clock ticks of a process and of its ended children.
const TICK_FIELDS: [usize; 4] = [14, 15, 16, 17];

/// A process that has used fewer clock ticks, of 10 ms each, only waits: an init or a shell.
const IDLE_TICKS: u64 = 100;

static HAS_DECIDED: AtomicBool = AtomicBool::new(false);

/// Call it when a request begins. Each process decides once, because only root could take the change back.
pub(crate) fn give_way_to_node(segment: &Segment) {
    let (delays, node) = (&segment.annex().delays, segment.table().node_pid.load(Relaxed));
    let do_others_give_way = delays.workers_give_way.load(Relaxed) != 0;
    if node == 0 || !(do_others_give_way || delays.is_busy()) || HAS_DECIDED.swap(true, Relaxed) {
        return;
    }
    let _stdio = stdio::reserve();
    let Some(group) = cgroup::cpu_processes().filter(|group| group.contains(&node)) else { return };
    // A later worker follows the others, or it would outweigh them.
    if do_others_give_way || lacks_priority(node) && group.into_iter().all(|pid| pid == node || gains_nothing(pid)) {
        delays.workers_give_way.store(1, Relaxed);
        let (me, present) = (getpid(), getpriority_process(None).unwrap_or(0));
        try_under_filter(|| _ = setpriority_process(Some(me), present.max(NICENESS)));
    }
}

/// Whether `node` is a process of its own, with no higher priority than usual.
fn lacks_priority(node: u32) -> bool {
    name_of(node).is_some_and(|name| name.trim_ascii_end() == NAME.to_bytes())
        && getpriority_process(Pid::from_raw(node as i32)).is_ok_and(|niceness| niceness >= 0)
}

/// Whether the process belongs to this server, or is idle. Any other would take processor time from the pages.
fn gains_nothing(pid: u32) -> bool {
    let ticks = |stat: ProcStat| TICK_FIELDS.into_iter().filter_map(|field| stat.number(field)).sum::<u64>();
    name_of(pid).is_some_and(|name| Some(name) == name_of(std::process::id()))
        || ProcStat::read(&format!("/proc/{pid}/stat")).is_ok_and(|stat| ticks(stat) < IDLE_TICKS)
}

fn name_of(pid: u32) -> Option<Vec<u8>> {
    std::fs::read(format!("/proc/{pid}/comm")).ok()
}
