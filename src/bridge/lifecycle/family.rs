//! A family: one start of the module and the processes forked from it. Handles their first requests and their
//! exits.

use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kv_store::clock::Clock;
use kv_store::config::Runtime;
use kv_store::segment::Segment;
use kv_store::segment::annex::{Maker, Usage};
use kv_store::segment::descriptors::Notice;
use kv_store::segment::stdio;
use kv_store::segment::table::NodeState;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::mm::{MapFlags, ProtFlags};

use super::find_segment::{AttachResult, SEGMENT_VARIABLE};
use super::fork::pid;
use super::sapi::Sapi;
use super::snapshot::{end_node, wait_for_node};
use super::{POLL, presence, process, reaper, wait_until};
use crate::bridge::host::SegmentAccess;

/// How long the last workers may take to end after their master.
const WORKERS_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a reaper may take to end after its node has finished.
const REAPER_TIMEOUT: Duration = Duration::from_secs(2);

/// See [`Family::master`]. If the module restarts in one process, that stays the master.
static MASTER: OnceLock<&AtomicU32> = OnceLock::new();

/// Whether a request has begun in any process of this family.
pub(super) fn has_had_request() -> bool {
    MASTER.get().is_some_and(|master| master.load(Ordering::Acquire) != 0)
}

/// The processes of one start of the module.
pub(crate) struct Family {
    /// Process that started the module: not yet the master of a server that puts itself into the background.
    founder: u32,
    /// The segment as it was found then.
    segment: Arc<Segment>,
    /// Until its first request, this process passes the segment on over `exec`.
    handed_on: bool,
    /// Process of this family that has entered last, as this one sees it.
    entered: AtomicU32,
    /// Shared by the family: its master's process, 0 before the first request.
    master: &'static AtomicU32,
}

impl Family {
    /// Creates a family. Error: the kernel has no memory to share.
    pub(crate) fn found(segment: Arc<Segment>, sapi: &Sapi) -> std::io::Result<Self> {
        let handed_on = sapi.executes_itself() && segment.descriptors().describe().map(hand_on).is_ok();
        segment.descriptors().set_inherited(handed_on);
        let master = MASTER.get().copied().map_or_else(shared_word, Ok)?;
        let master = *MASTER.get_or_init(|| master);
        Ok(Self { founder: sapi.founder, segment, handed_on, entered: AtomicU32::new(0), master })
    }

    /// Whether this process is the master. Before the first request, any process of the family may be.
    pub(crate) fn may_be_master(&self) -> bool {
        [0, std::process::id()].contains(&self.master.load(Ordering::Acquire))
    }

    /// Runs at a normal exit. The last process waits for the node, because a container ends with its first process.
    pub(crate) fn exit(&self, access: &SegmentAccess) {
        let _stdio = stdio::reserve();
        let (segment, sapi) = (&access.segment, &access.sapi);
        let is_ending = if sapi.is_cli() {
            if pid() == 1 {
                end_host(access);
            }
            presence::hide();
            segment.descriptors().let_go();
            segment.descriptors().is_hung_up()
        } else {
            sapi.runtime_for(&access.config) == Runtime::Process && self.may_be_master() && end_master(access)
        };
        if !is_ending {
            return reaper::reap(Duration::ZERO);
        }
        // A node that was just forked has not taken the node mutex yet.
        let is_starting =
            || !segment.table().has_had_node() && segment.table().was_just_started(Clock::System.now_ms());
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
    pub(crate) fn enter(&self) -> bool {
        let me = pid();
        if self.entered.load(Ordering::Relaxed) == me {
            return false;
        }
        self.entered.store(me, Ordering::Relaxed);
        if me != self.founder {
            // The master shows the host. A worker may have few descriptors.
            presence::hide();
        }
        if self.handed_on && me != self.founder {
            self.segment.descriptors().set_inherited(false);
            // SAFETY: a process of a server that forks has one thread here, and no script runs yet.
            unsafe { std::env::remove_var(SEGMENT_VARIABLE) };
        }
        let master = if me == self.founder { me } else { std::os::unix::process::parent_id() };
        // A worker that outlives its master has another parent.
        let _ = self.master.compare_exchange(0, master, Ordering::AcqRel, Ordering::Relaxed);
        true
    }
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

fn hand_on(text: String) {
    // SAFETY: the module is being started; no other thread of the process reads the environment.
    unsafe { std::env::set_var(SEGMENT_VARIABLE, text) };
}

/// A word, zero at first, that this process shares with those that are forked from it.
fn shared_word() -> std::io::Result<&'static AtomicU32> {
    let (protection, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED);
    // SAFETY: a fresh mapping, which is never unmapped.
    let page = unsafe { rustix::mm::mmap_anonymous(ptr::null_mut(), size_of::<AtomicU32>(), protection, flags) }?;
    // SAFETY: mapped permanently, aligned to a page, zeroed, and only used as this atomic.
    Ok(unsafe { &*page.cast::<AtomicU32>() })
}

/// The kernel kills a container's processes when its first one exits. So that one has the node leave first, even if it
/// has only started the server, as `artisan octane:start` does.
fn end_host(access: &SegmentAccess) {
    if let AttachResult::Attached(segment) = access.attach(&access.sockets.all) {
        end_node(&segment, &access.config, Notice::Stopped);
    }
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
