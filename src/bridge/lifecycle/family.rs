//! A family: one start of the module and the processes forked from it. Handles their first requests and their
//! exits.

use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kv_store::clock::Clock;
use kv_store::config::Runtime;
use kv_store::segment::Segment;
use kv_store::segment::annex::{Maker, Usage};
use kv_store::segment::descriptors::Notice;
use kv_store::segment::stdio;
use kv_store::segment::table::NodeState;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous};

use super::find_segment::SEGMENT_VARIABLE;
use super::fork::pid;
use super::sapi::Sapi;
use super::snapshot::{end_node, wait_for_node};
use super::{POLL, presence, process, reaper, wait_until};
use crate::bridge::host::SegmentAccess;

/// How long the last workers may take to end after their master.
const WORKERS_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a reaper may take to end after its node has finished.
const REAPER_TIMEOUT: Duration = Duration::from_secs(2);

/// Shared by the family: its master's process, 0 before the first request. If the module restarts in one process, that
/// stays the master.
static MASTER: OnceLock<&AtomicU32> = OnceLock::new();
/// The process of this family that has entered last, as this one sees it.
static ENTERED: AtomicU32 = AtomicU32::new(0);

fn master() -> u32 {
    MASTER.get().map_or(0, |master| master.load(Ordering::Acquire))
}

/// Whether a request has begun in any process of this family.
pub(super) fn has_had_request() -> bool {
    master() != 0
}

/// Whether this process is the master. Before the first request, any process of the family may be.
pub(crate) fn may_be_master() -> bool {
    [0, std::process::id()].contains(&master())
}

/// Begins a family. Until its first request, php-fpm passes `segment` on over `exec`. Error: the kernel has no memory
/// to share.
pub(crate) fn found(segment: &Segment, sapi: &Sapi) -> std::io::Result<()> {
    // SAFETY: the module is being started; no other thread of the process reads the environment.
    let hand_on = |text| unsafe { std::env::set_var(SEGMENT_VARIABLE, text) };
    let is_handed_on = sapi.executes_itself() && segment.descriptors().describe().map(hand_on).is_ok();
    segment.descriptors().set_inherited(is_handed_on);
    ENTERED.store(0, Ordering::Relaxed);
    if MASTER.get().is_none() {
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: a fresh mapping, which is never unmapped. It is aligned to a page, zeroed, and only used as this atomic.
        let word = unsafe { &*mmap_anonymous(ptr::null_mut(), size_of::<u32>(), protection, MapFlags::SHARED)?.cast() };
        let _ = MASTER.set(word);
    }
    Ok(())
}

/// Runs at a normal exit. The last process waits for the node, because a container ends with its first process.
pub(crate) fn exit(access: &SegmentAccess) {
    let _stdio = stdio::reserve();
    let SegmentAccess { segment, sapi, .. } = access;
    let is_ending = if sapi.is_cli() {
        // The kernel kills a container's processes when its first one exits. So that one has the node leave first, even
        // if it has only started the server, as `artisan octane:start` does.
        if pid() == 1
            && let Ok(Some(host)) = access.attach(&access.sockets.all)
        {
            end_node(&host, &access.config, Notice::Stopped);
        }
        presence::hide();
        segment.descriptors().let_go();
        segment.descriptors().is_hung_up()
    } else {
        sapi.runtime_for(&access.config) == Runtime::Process && may_be_master() && end_master(access)
    };
    if !is_ending {
        return reaper::reap(Duration::ZERO);
    }
    // A node that was just forked has not taken the node mutex yet.
    let is_starting = || !segment.table().has_had_node() && segment.table().was_just_started(Clock::System.now_ms());
    while !segment.has_node() && is_starting() && segment.annex().usage() == Usage::Open {
        std::thread::sleep(POLL);
    }
    let is_last = || !sapi.is_cli() || segment.descriptors().is_hung_up();
    let is_needed = || is_last() && segment.annex().is_idle.load(Ordering::Acquire) == 0;
    wait_for_node(segment, &access.config, is_needed);
    access.save_without_node();
    if let Some(snapshots) = access.snapshots.as_ref().filter(|_| !segment.has_node()) {
        snapshots.file.unlock();
    }
    reaper::reap(if segment.has_node() { Duration::ZERO } else { REAPER_TIMEOUT });
}

/// Whether a request is this process's first. From then on scripts may start programs, which inherit nothing.
/// `first` has the segment that the family has begun with.
pub(crate) fn enter(first: &SegmentAccess) -> bool {
    if ENTERED.load(Ordering::Relaxed) == pid() {
        return false;
    }
    ENTERED.store(pid(), Ordering::Relaxed);
    let is_forked = pid() != first.sapi.founder;
    if is_forked {
        // The master shows the host. A worker may have few descriptors.
        presence::hide();
        if first.sapi.executes_itself() {
            first.segment.descriptors().set_inherited(false);
            // SAFETY: a process of a server that forks has one thread here, and no script runs yet.
            unsafe { std::env::remove_var(SEGMENT_VARIABLE) };
        }
    }
    let master = if is_forked { std::os::unix::process::parent_id() } else { pid() };
    // A worker that outlives its master has another parent.
    MASTER.get().inspect(|word| _ = word.compare_exchange(0, master, Ordering::AcqRel, Ordering::Relaxed));
    true
}

/// The master's workers have exited by now. Returns whether the node leaves: other processes may use the segment.
fn end_master(access: &SegmentAccess) -> bool {
    let segment = &access.segment;
    let is_master = has_had_request();
    // A standalone host ends with its master, even if a script has forked a process that outlives it.
    let ends_host = is_master && segment.annex().standalone_hash.load(Ordering::Acquire) != 0;
    if ends_host {
        segment.descriptors().notify(Notice::Abandoned);
    }
    segment.descriptors().let_go();
    let timeout = if is_master && access.sapi.forks() { WORKERS_TIMEOUT } else { Duration::ZERO };
    let is_leaving = || is_master && segment.table().state() == NodeState::Leaving;
    ends_host || wait_until(timeout, POLL, || segment.descriptors().is_hung_up() || is_leaving())
}

/// Keeps the host of `new` alive for as long as a process has `inherited`. A forked child has moved from one to the other,
/// and its parent may fork the next child, or read the results, when this one has ended.
pub(crate) fn keep_for_parent(inherited: &Segment, new: &Segment) -> std::io::Result<()> {
    let is_needed = new.annex().maker() != Maker::Master && inherited.origin() != new.origin();
    if !is_needed || inherited.annex().kept_origin.swap(new.origin(), Ordering::AcqRel) == new.origin() {
        return Ok(());
    }
    let hangup = &inherited.descriptors().hangup;
    let wait = || while poll(&mut [PollFd::new(hangup, PollFlags::empty())], None) == Err(rustix::io::Errno::INTR) {};
    process::detach("ephpm_kv: keeper", &[hangup.as_raw_fd(), new.descriptors().alive.as_raw_fd()], wait)
}
