//! A family: one start of the module and the processes forked from it. Handles their first requests and the master's
//! exit.

use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use kv_node::LogSink;
use kv_store::clock::Clock;
use kv_store::segment::Segment;
use kv_store::segment::annex::Usage;
use kv_store::segment::descriptors::Notice;
use kv_store::segment::table::NodeState;
use kv_store::snapshot::Snapshots;
use rustix::mm::{MapFlags, ProtFlags};

use super::find_segment::SEGMENT_VARIABLE;
use super::fork::pid;
use super::snapshot::{save_without_node, wait_for_node};

/// How long the last workers may take to end after their master.
const WORKERS_TIMEOUT: Duration = Duration::from_millis(250);

/// The processes of one start of the module.
pub(crate) struct Family {
    /// Process that started the module: not yet the master of a server that puts itself into the background.
    founder: u32,
    /// The segment as it was found then.
    segment: Arc<Segment>,
    /// Until its first request, this process passes the segment on over `exec`.
    handed_on: bool,
    leave_timeout: Duration,
    /// Process of this family that has entered last, as this one sees it.
    entered: AtomicU32,
    /// Shared by the family: its master's process, 0 before the first request.
    master: &'static AtomicU32,
    snapshots: Option<(Snapshots, LogSink)>,
}

/// The family of this process's last start of the module, for the end of the process.
static FAMILY: AtomicPtr<Family> = AtomicPtr::new(ptr::null_mut());

impl Family {
    /// Creates a family. `forks`: the master forks its workers, and waits for the node at its exit. `executes_itself`:
    /// the process passes the segment on over `exec`.
    pub(crate) fn found(
        segment: Arc<Segment>,
        forks: bool,
        executes_itself: bool,
        leave_timeout: Duration,
        snapshots: Option<(Snapshots, LogSink)>,
    ) -> std::io::Result<&'static Self> {
        let handed_on = executes_itself && segment.descriptors().describe().map(hand_on).is_ok();
        segment.descriptors().set_inherited(handed_on);
        let (founder, entered) = (pid(), AtomicU32::new(0));
        // SAFETY: the stored family is never freed.
        let master = match unsafe { FAMILY.load(Ordering::Acquire).as_ref() } {
            // The module has restarted in one process, which stays the master.
            Some(before) => before.master,
            None => shared_word()?,
        };
        let family = Self { founder, segment, handed_on, leave_timeout, entered, master, snapshots };
        let family: &'static Self = Box::leak(Box::new(family));
        if forks && FAMILY.swap(ptr::from_ref(family).cast_mut(), Ordering::AcqRel).is_null() {
            // SAFETY: the handler is a function of this module, which stays mapped (`-z nodelete`).
            unsafe { libc::atexit(at_exit) };
        }
        Ok(family)
    }

    /// Whether this process is the master. Before the first request, any process of the family may be.
    fn may_be_master(&self) -> bool {
        [0, std::process::id()].contains(&self.master.load(Ordering::Acquire))
    }

    /// Has the master write a snapshot if no node does.
    pub(crate) fn save_without_node(&self) {
        if let Some((snapshots, log)) = self.snapshots.as_ref().filter(|_| self.may_be_master()) {
            save_without_node(snapshots, log);
        }
    }

    /// Whether a request is this process's first. From then on scripts may start programs, which inherit nothing.
    pub(crate) fn enter(&self) -> bool {
        let me = pid();
        if self.entered.load(Ordering::Relaxed) == me {
            return false;
        }
        self.entered.store(me, Ordering::Relaxed);
        if self.handed_on && me != self.founder {
            self.segment.descriptors().set_inherited(false);
            // SAFETY: a process of a server that forks has one thread here, and no script runs yet.
            unsafe { std::env::remove_var(SEGMENT_VARIABLE) };
        }
        let parent = || rustix::process::getppid().map_or(0, |parent| parent.as_raw_nonzero().get() as u32);
        let master = if me == self.founder { me } else { parent() };
        // A worker that outlives its master has another parent.
        let _ = self.master.compare_exchange(0, master, Ordering::AcqRel, Ordering::Relaxed);
        true
    }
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

/// Runs at a normal exit. The master's workers have exited by then, so the node leaves unless other processes use the
/// segment. The master waits for that, because a container ends with its first process.
extern "C" fn at_exit() {
    // SAFETY: the stored family is never freed.
    let Some(family) = (unsafe { FAMILY.load(Ordering::Acquire).as_ref() }) else { return };
    if !family.may_be_master() {
        return;
    }
    let (segment, is_master) = (&family.segment, family.master.load(Ordering::Acquire) != 0);
    // A standalone host ends with its master, even if a script has forked a process that outlives it.
    let ends_host = is_master && segment.annex().standalone_hash.load(Ordering::Acquire) != 0;
    if ends_host {
        segment.descriptors().notify(Notice::Abandoned);
    }
    // SAFETY: the descriptor is the segment's, which is not used in this process any more; the process ends.
    unsafe { libc::close(family.segment.descriptors().alive.as_raw_fd()) };
    let begun = Instant::now();

    let is_ending = || {
        ends_host || segment.descriptors().is_hung_up() || is_master && segment.table().state() == NodeState::Leaving
    };
    while !is_ending() {
        if !is_master || begun.elapsed() >= WORKERS_TIMEOUT {
            return;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    // A node that was just forked has not taken the node mutex yet.
    let is_starting = || !segment.table().has_had_node() && segment.table().was_just_started(Clock::System.now_ms());
    while !segment.has_node() && is_starting() && segment.annex().usage() == Usage::Open {
        std::thread::sleep(Duration::from_millis(2));
    }
    wait_for_node(segment, family.leave_timeout);
    family.save_without_node();
    if let Some((snapshots, _)) = family.snapshots.as_ref().filter(|_| !segment.has_node()) {
        snapshots.file.unlock();
    }
}
