//! Waits until enough voters have a change. Every later owner then finds it, or knows that it may lack it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kv_net::dataplane::Peer;
use kv_net::wire::message::Batch;
use kv_store::record::{Key, KeyBuf, KeyState};
use kv_store::segment::table::Owner;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Replicator;
use super::receivers::Receiver;
use crate::task;
use crate::wait::{Pings, Urgency, Wait};

/// A commit sends its key again after this time if a peer has missed it. The time doubles with each attempt.
const RESEND_AFTER: Duration = Duration::from_millis(20);

/// A commit first asks only as many peers as it needs. After this time it asks all. A larger cluster waits longer, up to a
/// quarter of the timeout, because that costs more.
const ASK_ALL_AFTER: Duration = Duration::from_millis(2);

/// Up to so many nodes, an urgent write leaves at once. With more, its batches would delay the caller's next calls.
const AT_ONCE_NODES_MAX: usize = 5;

/// Bounds the batches that an owner sends for urgent writes in a millisecond.
const NODES_PER_MS: usize = 5;

/// A peer with so many unacknowledged batches gets urgent writes only at its ticks. A batch for each would soon fill its
/// window.
const BUSY_UNACKED: usize = 16;

/// Counts the immediate replication passes that commits have requested, and those that are done.
#[derive(Default)]
pub(super) struct Commits {
    asked: AtomicU64,
    made: AtomicU64,
    wanted: Notify,
    /// The peers that get the next such pass, or whether all do.
    targets: Mutex<BTreeSet<String>>,
    is_for_all: AtomicBool,
    /// The timer of [`Replicator::hurry_soon`] runs.
    is_soon: AtomicBool,
    /// The slots of the commits that wait, by the pass that each has requested.
    open: Mutex<BTreeMap<u64, u16>>,
    /// It wakes the handovers in their order. A `watch` does so at random, and a seed would not repeat its run.
    closed: Notify,
}

impl Commits {
    /// The slots of the commits that wait, the oldest first.
    pub(super) fn slots(&self) -> Vec<u16> {
        self.open.lock().values().copied().collect()
    }
}

/// Keeps a commit in [`Commits::open`].
struct OpenCommit<'a>(&'a Commits, u64);

impl Drop for OpenCommit<'_> {
    fn drop(&mut self) {
        self.0.open.lock().remove(&self.1);
        self.0.closed.notify_waiters();
    }
}

impl Replicator {
    /// Requests a pass to all peers before the next tick.
    pub fn hurry(&self) {
        self.commits.is_for_all.store(true, Ordering::Relaxed);
        self.request_pass();
    }

    /// Sends an urgent write before the next tick. A peer that `has_it` may wait.
    pub fn spread(self: &Arc<Self>, has_it: Option<&str>) {
        let view = self.peers.view();
        if view.members.len() > AT_ONCE_NODES_MAX {
            return self.hurry_soon();
        }
        let others = view.others().filter(|it| Some(it.info.node_id.as_str()) != has_it);
        self.commits.targets.lock().extend(others.map(|member| member.info.node_id.clone()));
        self.request_pass();
    }

    /// Like [`Self::hurry`], after a millisecond for each [`NODES_PER_MS`] nodes. The request has often ended by then,
    /// and one batch does for all of its changes.
    pub fn hurry_soon(self: &Arc<Self>) {
        if !self.commits.is_soon.swap(true, Ordering::Relaxed) {
            let replicator = self.clone();
            let delay_ms = self.peers.view().members.len().div_ceil(NODES_PER_MS);
            task::spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay_ms as u64)).await;
                replicator.commits.is_soon.store(false, Ordering::Relaxed);
                replicator.store.segment().hear_locks_again();
                replicator.hurry();
            });
        }
    }

    /// Returns the number of the pass.
    fn request_pass(&self) -> u64 {
        self.commits.wanted.notify_one();
        self.commits.asked.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Waits until a pass is requested before the next tick.
    pub async fn pass_requested(&self) {
        self.commits.wanted.notified().await;
    }

    /// If a pass is requested, sends all changes to the peers that it is for.
    pub async fn send_requested(self: &Arc<Self>) {
        let asked = self.commits.asked.load(Ordering::Acquire);
        if asked == self.commits.made.load(Ordering::Acquire) {
            return;
        }
        let targets = std::mem::take(&mut *self.commits.targets.lock());
        let is_for_all = self.commits.is_for_all.swap(false, Ordering::Relaxed);
        let all = self.drain_all().await;
        let is_awaited = !self.commits.open.lock().is_empty();
        self.post_waiting_of(|receiver| {
            let is_target = is_for_all || targets.contains(&receiver.node_id);
            is_target && (is_awaited || receiver.unacked.len() < BUSY_UNACKED)
        });
        if all {
            self.commits.made.fetch_max(asked, Ordering::AcqRel);
            self.acked.notify_waiters();
        }
    }

    /// Sends all changes to all peers now.
    pub async fn send_all(self: &Arc<Self>) {
        self.drain_all().await;
        self.post_waiting_of(|_| true);
    }

    /// Waits until no later owner can miss the changes to `key` made after [position](Replicator::position) `begun`. A
    /// quorum or the slot's witnesses must have them, and one replica must have the bytes of a large value. Above `copy_all_max`,
    /// all replicas of the slot must have them. Returns `false` if the time for this `urgency` passes first, or if no quorum is connected.
    /// A `witness` counts as having them.
    pub async fn commit(self: &Arc<Self>, key: &KeyBuf, begun: u64, urgency: Urgency, witness: Option<&str>) -> bool {
        let view = self.peers.view();
        if !view.has_quorum_with(|node_id| self.peers.is_up(node_id)) {
            return false;
        }
        let slot = key.slot();
        self.choose_targets(slot, witness);
        let pass = self.request_pass();
        self.commits.open.lock().insert(pass, slot);
        let _open = OpenCommit(&self.commits, pass);
        // The positions before and after each attempt to send the key. One that has arrived is enough.
        let mut attempts: Vec<(u64, u64)> = Vec::new();
        let mut pause = RESEND_AFTER;
        let mut resend_at = Instant::now() + pause;
        let is_safe = |&(begun, end): &(u64, u64)| self.is_safe(key.as_key(), begun, end, witness);
        let done = async {
            loop {
                // This comes before the checks, so that no notification is missed.
                let acked = self.acked.notified();
                if attempts.is_empty() && self.commits.made.load(Ordering::Acquire) >= pass {
                    attempts.push((begun, self.position()));
                }
                if attempts.iter().any(|sent| is_safe(sent) && self.has_second_copy(slot, sent.0, sent.1)) {
                    return;
                }
                if !attempts.last().is_some_and(|(begun, _)| self.is_missed(*begun)) {
                    acked.await;
                } else if tokio::time::timeout_at(resend_at, acked).await.is_err() || Instant::now() >= resend_at {
                    attempts.extend(self.resend(key));
                    pause *= 2;
                    resend_at = Instant::now() + pause;
                }
            }
        };
        let begun_at = Instant::now();
        let mut done = Box::pin(done);
        let ask_all_after = ASK_ALL_AFTER * view.members.len().div_ceil(NODES_PER_MS) as u32;
        let wait = Wait::Confirmation(urgency);
        if tokio::time::timeout(ask_all_after.min(self.peers.waits().of(wait) / 4), &mut done).await.is_ok() {
            return true;
        }
        self.hurry();
        let pings = || if self.needs_silent_replica(slot) { Pings::Unanswered } else { Pings::Answered };
        self.peers.waits().run(wait, begun_at, done, pings).await.is_some() || attempts.iter().any(is_safe)
    }

    fn needs_silent_replica(&self, slot: u16) -> bool {
        let scope = self.scope();
        let replicas = scope.replicas(slot, &scope.me, &BTreeSet::new());
        !scope.copies_all() && replicas.into_iter().any(|node_id| self.peers.is_silent(node_id))
    }

    /// Chooses the peers that a commit needs: fixed witnesses first, then replicas. Each further one would cost two
    /// wake-ups.
    fn choose_targets(&self, slot: u16, witness: Option<&str>) {
        let view = self.peers.view();
        let mut chosen = BTreeSet::new();
        let fixed = view.voters.fixed_witnesses(slot).flatten().filter(|it| !view.is_me(it)).map(str::to_owned);
        for node_id in fixed.chain(self.likely_holders(slot, usize::MAX)).filter(|it| Some(it.as_str()) != witness) {
            if !self.peers.table().copies_all() || !self.peers.is_reachable(&node_id) {
                break;
            }
            chosen.insert(node_id);
            if view.confirms(slot, |voter| Some(voter) == witness || chosen.contains(voter)) {
                return self.commits.targets.lock().extend(chosen);
            }
        }
        self.commits.is_for_all.store(true, Ordering::Relaxed);
    }

    /// Whether a peer that takes batches has missed one after position `begun`, has not vouched for it, or has become a
    /// replica or asked for other slots since. That is usual just after a join, and no wait mends it.
    fn is_missed(&self, begun: u64) -> bool {
        let inner = self.inner.lock();
        let counts_since = |it: &Receiver| it.complete_since.max(it.unvouched).max(it.wants_since);
        inner.replicas_since > begun || inner.receivers.values().any(|it| it.is_open() && counts_since(it) > begun)
    }

    /// Sends the current state of `key`, and returns the positions before and after. `None`: there is none to send.
    pub fn resend(self: &Arc<Self>, key: &KeyBuf) -> Option<(u64, u64)> {
        let state = self.store.state(key.as_key()).ok()??;
        let is_whole = state.diverged.is_none() && !state.is_placeholder();
        if !is_whole || !self.peers.table().holds(key.slot()) {
            return None;
        }
        let begun = self.position();
        self.send(vec![KeyState { key: key.clone(), state }], Vec::new());
        self.post_waiting_of(|_| true);
        Some((begun, self.position()))
    }

    /// Waits until no commit of a frozen slot is open, at most until `deadline`. If the slot moved first, its owner
    /// would have to refuse and undo the call.
    pub async fn await_frozen_commits(&self, deadline: Instant) {
        let is_frozen = |slot: &u16| self.peers.table().owner(*slot) == Owner::Frozen;
        loop {
            let closed = self.commits.closed.notified();
            let is_open = self.commits.open.lock().values().any(is_frozen);
            if !is_open || tokio::time::timeout_at(deadline, closed).await.is_err() {
                return;
            }
        }
    }

    /// One of two hosts can be a quorum alone, but the other continues from its own copy if this one dies. So a commit
    /// waits for that copy while the other host is reachable.
    fn has_second_copy(&self, slot: u16, begun: u64, end: u64) -> bool {
        let view = self.peers.view();
        if !view.has_quorum_with(|_| false) {
            return true;
        }
        let lacks =
            |node_id: &str| self.inner.lock().receivers.get(node_id).is_some_and(|it| !it.has_all(slot, begun, end));
        !view.voters.any(|node_id| self.peers.is_reachable(node_id) && lacks(node_id))
    }

    /// Whether enough members have all batches after position `begun` up to `end`.
    fn is_safe(&self, key: Key<'_>, begun: u64, end: u64, witness: Option<&str>) -> bool {
        let view = self.peers.view();
        let Ok(value) = self.store.held(key) else { return false };
        let inner = self.inner.lock();
        let slot = key.slot();
        let scope = &inner.scope;
        // A member with another view may not have asked for the slot. It has all of its batches, but not the key.
        let has = |node_id: &str| {
            inner.receivers.get(node_id).is_some_and(|it| it.gets_slot(slot, begun) && it.has_all(slot, begun, end))
        };
        // Members other than the replicas have only a placeholder of a large value.
        let is_large = self.rules.is_large(value.map(|value| value.len));
        // If the replicas have changed, a new replica may have received only a placeholder.
        let same_replicas = inner.replicas_since <= begun;
        if !scope.copies_all() {
            // No member stands in for a replica without room: it would never ask for the slot.
            let replicas = scope.replicas(slot, &scope.me, &BTreeSet::new());
            // The other side of a cut flags a slot only if it misses an owner and a full number of replicas.
            let are_enough = replicas.len() >= scope.replicas_max() && view.quorum || view.confirms(slot, has);
            return are_enough && replicas.into_iter().all(has) && (!is_large || same_replicas);
        }
        // The lock of a session also confirms its data. A direct caller's host has stored that.
        let is_large = is_large || key.is_session_lock() && !scope.has_spare_copies() && witness.is_none();
        let replicas = || scope.replicas(slot, &scope.me, &inner.without_room());
        let is_kept = || replicas().is_empty() || same_replicas && replicas().iter().any(|node_id| has(node_id));
        view.confirms(slot, |node_id| Some(node_id) == witness || has(node_id)) && (!is_large || is_kept())
    }

    /// Whether this host knows of no later owner of the batch's slots than `peer`. Otherwise it would not object to
    /// their takeover, and its acknowledgement must not count towards a quorum.
    pub(super) fn is_last_owner(&self, peer: &Peer, batch: &Batch) -> bool {
        let Some(index) = self.peers.index_of_generation(peer) else { return false };
        let table = self.peers.table();
        batch.copies.iter().all(|copy| {
            let (owner, term) = table.ownership(copy.key.slot());
            owner == Owner::Member(index) || term <= copy.state.term
        })
    }
}

impl Receiver {
    /// Whether the receiver has acknowledged, and vouched for, the changes of `slot` after position `begun` up to `end`.
    /// The key alone would not do: the release of a session's lock also confirms the session's data.
    fn has_all(&self, slot: u16, begun: u64, end: u64) -> bool {
        self.complete_since <= begun && self.unvouched <= begun && self.has_acked(Some(slot), end)
    }
}
