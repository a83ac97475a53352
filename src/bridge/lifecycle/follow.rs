//! Keeps a long-running script, such as a queue worker, on the segment of its host's server.
//!
//! Scripts that have begun without a server move to the first one that runs. A restart or a new `ephpm_kv.memory` gives
//! the server another segment. Until that has a node, a script in a cluster is a client. A script of a standalone host is
//! an *orphan*: it goes on with the old segment, degraded, and repeats its writes in the new one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kv_node::LogSink;
use kv_node::inspect;
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::reason::Reason;
use kv_store::record::Body;
use kv_store::segment::Segment;
use kv_store::segment::annex::{Maker, Usage};
use kv_store::segment::table::NodeState;
use kv_store::snapshot::WRITE_TIMEOUT;
use kv_store::store::{Store, Value, WriteRole};

use super::find_segment::SegmentSource;
use super::presence;
use crate::bridge::calls::backlog::Backlog;
use crate::bridge::calls::held_locks;
use crate::bridge::host::{Host, SegmentAccess};

/// Time between two checks of the server, in milliseconds.
const LOOK_EVERY_MS: u64 = 100;
/// The same after the server has refused this script.
const REFUSED_LOOK_EVERY_MS: u64 = 30_000;
/// The last snapshot is written when the node mutex has been free for this long. A master may write it after the node.
const QUIET: Duration = Duration::from_millis(100);
/// How long another script may take to move the keys of a shared segment, in milliseconds.
const MOVE_TIMEOUT_MS: u64 = 10_000;

/// The state of a script on one segment.
pub(crate) struct Follower {
    next_look_ms: AtomicU64,
    orphan: AtomicBool,
    pub(crate) backlog: Backlog,
}

impl Follower {
    pub(crate) fn new(now_ms: u64) -> Self {
        let next_look_ms = AtomicU64::new(now_ms + LOOK_EVERY_MS);
        Self { next_look_ms, orphan: AtomicBool::new(false), backlog: Backlog::default() }
    }
}

/// Whether the server of this segment has a cluster, even one that must not start.
pub(crate) fn is_in_cluster(segment: &Segment) -> bool {
    segment.annex().standalone_hash.load(Ordering::Acquire) == 0
        || segment.annex().host_reason.get() == Some(Reason::Settings)
}

impl SegmentAccess {
    /// Whether the next call must run [`Host::follow`] first.
    #[inline]
    pub(crate) fn must_follow(&self) -> bool {
        self.follower.as_ref().is_some_and(|follower| {
            self.store.now_ms() >= follower.next_look_ms.load(Ordering::Relaxed)
                || self.segment.annex().usage() != Usage::Open && !self.clustered && !self.is_orphan()
        })
    }

    /// Whether this script has lost its standalone server.
    #[inline]
    pub(crate) fn is_orphan(&self) -> bool {
        self.follower.as_ref().is_some_and(|follower| follower.orphan.load(Ordering::Relaxed))
    }

    /// Whether this script can go over to the server's segment `found` now. If so, a node in its process has left.
    fn may_leave_for(&self, found: &Segment) -> bool {
        let Some(launcher) = &self.launcher else { return true };
        let now_ms = self.store.now_ms();
        // This segment's node deletes the locks of a script that has left it.
        if found.table().state() != NodeState::Ready || held_locks::any(|| now_ms) {
            return false;
        }
        // Only a node of this segment can deliver what waits here.
        self.store.close_buffer();
        if self.store.has_buffered() || self.store.stats().pending != 0 {
            launcher.ensure(now_ms);
            return false;
        }
        launcher.stop();
        true
    }

    /// A write of an orphan would count twice if the last snapshot had it too.
    fn wait_for_last_snapshot(&self) {
        let begun = Instant::now();
        let mut busy_at = begun;
        while self.segment.annex().usage() != Usage::Closed
            && busy_at.elapsed() < QUIET
            && begun.elapsed() < WRITE_TIMEOUT
        {
            if self.segment.node_mutex().try_lock().is_none() {
                busy_at = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        self.segment.annex().advance_to(Usage::Closed);
        self.segment.table().reason.set("the server has stopped, or has no node yet: answers are degraded");
    }
}

impl Host {
    /// Moves this script to the server's segment, if that is another one by now. Returns the segment to use.
    #[cold]
    pub(crate) fn follow<'a>(&'a self, access: &'a SegmentAccess) -> &'a SegmentAccess {
        let Some(follower) = &access.follower else { return access };
        let segment = &access.segment;
        let now_ms = access.store.now_ms();
        follower.next_look_ms.store(now_ms + LOOK_EVERY_MS, Ordering::Relaxed);
        inspect::sample_if_due(&access.store);
        if access.is_undecided.load(Ordering::Relaxed) {
            return access;
        }
        let is_provisional = segment.annex().maker() == Maker::Script || access.is_stand_in();
        if access.config.wants_cluster() {
            if segment.has_node() && !segment.annex().script_node.is_set() {
                return access;
            }
            if let Some(server) = access.become_server() {
                return server;
            }
        } else if segment.annex().usage() == Usage::Open && !segment.descriptors().is_hung_up() {
            access.ensure_standalone_node(now_ms);
            if access.source == SegmentSource::Node && access.clustered != is_in_cluster(segment) {
                // A reload has added or removed `ephpm_kv.bind`.
                access.move_to(segment.clone());
            }
            if !is_provisional {
                return access.latest();
            }
        } else if !access.clustered && !follower.orphan.swap(true, Ordering::Relaxed) {
            presence::hide();
            access.wait_for_last_snapshot();
        }
        let addresses = if access.is_stand_in() { &access.sockets.all } else { &access.sockets.of_servers };
        match access.attach(addresses) {
            Ok(Some(found)) if found.origin() != segment.origin() && access.may_leave_for(&found) => {
                if !access.move_to(found) {
                    return access.latest();
                }
                follower.backlog.repeat(self);
                // The keys of a cluster are there anyway.
                if is_provisional && !access.clustered {
                    self.move_keys(&access.store);
                }
                segment.descriptors().let_go();
                self.release_before(access);
            }
            Err(why) if is_provisional => {
                follower.next_look_ms.store(now_ms + REFUSED_LOOK_EVERY_MS, Ordering::Relaxed);
                if !access.clustered {
                    access.stand_in(&why);
                }
            }
            _ => {}
        }
        access.latest()
    }

    /// Logs that writes of this process have not reached the current segment.
    pub(crate) fn log_not_moved(&self, refusal: Refusal) {
        let _here = self.current().ok().and_then(|access| access.log.as_ref()).map(LogSink::install);
        tracing::error!(%refusal, "cannot move earlier writes into the server's shared memory");
    }

    /// Moves the keys of a segment that no server has used into the current one. Counters add up. Of two
    /// values, that of the current segment stays.
    pub(super) fn move_keys(&self, from: &Store) {
        // The server has the keys of a snapshot from its file.
        if !from.annex().position.predecessors().is_empty() {
            return;
        }
        let Ok(_only_mover) = from.segment().lock_for_move(MOVE_TIMEOUT_MS) else {
            return self.log_not_moved(Refusal::Busy);
        };
        let mut cursor = Some(0);
        while let Some(at) = cursor {
            let (copies, next) = match from.scan_up_to(at, 256 * 1024, &|_| Some(u32::MAX)) {
                Ok(page) => page,
                Err(refusal) => return self.log_not_moved(refusal),
            };
            for copy in copies {
                let key = copy.key.as_key();
                if let Body::Bytes(value) = &copy.state.body
                    && self.set_nx(Some(copy.state.kind.unwrap_or(Kind::Cache)), key, value, copy.state.ttl_ms).is_ok()
                {
                    let _ = from.del(key, WriteRole::Degraded);
                }
                let counted = from.read(key, |value| match value {
                    Value::Int(amount) => amount,
                    Value::Bytes(_) | Value::Placeholder(_) => 0,
                });
                let amount = counted.ok().flatten().unwrap_or(0);
                // Other processes may still count there, so subtract exactly the amount that moves.
                let taken = amount != 0
                    && amount.checked_neg().is_some_and(|by| from.incr(key, by, None, WriteRole::Degraded).is_ok());
                if taken && self.incr(key, amount, copy.state.ttl_ms).is_err() {
                    let _ = from.incr(key, amount, None, WriteRole::Degraded);
                }
            }
            cursor = next;
        }
    }
}
