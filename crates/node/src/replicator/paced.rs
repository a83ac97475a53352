//! Sends keys by their names, as fast as each peer stores them: its backlog, and keys that only this peer lacks.

use std::sync::Arc;
use std::time::Duration;

use kv_net::wire::message::{Batch, Request};
use kv_store::error::Refusal;
use kv_store::record::{KeyBuf, KeyState};
use tokio::time::Instant;

use super::backlog::{Backlog, Change};
use super::flow::Load;
use super::receivers::{Audience, BATCH_BYTES_MAX, Receiver};
use super::{DRAIN_MAX, Replicator, ReplicatorState, weight};

/// Most bytes in the backlogs of all peers. Beyond that, the peer with the largest one pulls all keys.
const BACKLOGS_BYTES_MAX: usize = 12 << 20;

/// A peer whose backlog is older than this is told so, and reads at the owners.
const TELL_AFTER: Duration = Duration::from_millis(100);

/// How long a backlog rests when a paused process holds a shard, here or at the peer.
const STALL_FOR: Duration = Duration::from_millis(100);

/// A long series of keys waits at most so long for room at a peer. Then it goes on into the peer's backlog.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// One peer, while batches are made for it.
struct Outlet<'a> {
    replicator: &'a Arc<Replicator>,
    audience: &'a Audience,
    receiver: &'a mut Receiver,
    position: &'a mut u64,
}

impl Outlet<'_> {
    /// Fills the window from the backlog. The slots that commits wait for go first.
    fn send_backlog(&mut self, awaited: &[u16]) {
        if self.receiver.has_room(Load::Awaited) {
            self.send(|backlog| awaited.iter().find_map(|slot| backlog.take_of(*slot)));
        }
        let is_stalled = |it: &Receiver| it.stalled_at.is_some_and(|at| at.elapsed() < STALL_FOR);
        while self.receiver.has_room(Load::Bulk) && !is_stalled(self.receiver) && !self.receiver.backlog.is_empty() {
            self.send(Backlog::take_next);
        }
    }

    /// Sends one batch of the keys that `next` gives. It is small, so that the window holds several.
    fn send(&mut self, mut next: impl FnMut(&mut Backlog) -> Option<Change>) {
        let mut changes = Vec::new();
        let mut copies = Vec::new();
        let mut bytes = 0;
        for _ in 0..DRAIN_MAX {
            let due = self.receiver.backlog.begun().unwrap_or_else(Instant::now);
            let Some(change) = next(&mut self.receiver.backlog) else { break };
            let Ok(copy) = self.latest(&change) else {
                self.receiver.defer(change, due);
                self.receiver.stalled_at = Some(Instant::now());
                break;
            };
            let Some(copy) = copy else { continue };
            bytes += weight(&copy);
            changes.push(Change::of(&copy, change.since));
            copies.push(copy);
            if bytes > BATCH_BYTES_MAX / 2 {
                break;
            }
        }
        if copies.is_empty() {
            return;
        }
        self.replicator.post_waiting(self.receiver);
        if self.receiver.backlog.begun().is_some_and(|begun| begun.elapsed() >= TELL_AFTER) {
            // If this fails, so does the batch.
            let _ = self.replicator.peers.send(&self.receiver.node_id, Request::Behind);
        }
        *self.position += 1;
        let batch = Batch { position: *self.position, after: self.receiver.last, copies, applied: Vec::new() };
        self.replicator.post(self.receiver, batch, changes);
    }

    /// The state of a key, as this peer keeps it. `None`: there is nothing to send. Errors: Busy, Damaged.
    fn latest(&self, change: &Change) -> Result<Option<KeyState>, Refusal> {
        let Replicator { store, peers, rules, .. } = &**self.replicator;
        // If the slot has moved, its new owner brings all peers up to date.
        if !peers.table().holds(change.slot()) || !self.receiver.gets_key(&change.key) {
            return Ok(None);
        }
        let key = change.key.as_key();
        let copy_of = |state| KeyState { key: change.key.clone(), state };
        let is_whole = |copy: &KeyState| !copy.state.is_placeholder();
        let Some(copy) = store.state_up_to(key, rules.small_value_max)?.map(copy_of) else {
            return Ok(change.end.as_deref().cloned().map(copy_of));
        };
        if is_whole(&copy) {
            return Ok(Some(copy));
        }
        // An owner that lacks a value's bytes sends no state of it, so that other hosts keep their bytes.
        let keepers = self.replicator.keepers(self.audience, &copy);
        if self.receiver.gets_bytes(&copy, keepers.as_deref()) {
            return Ok(store.state(key)?.map(copy_of).filter(is_whole));
        }
        Ok((!store.lacks_bytes(key)?).then_some(copy))
    }
}

impl Replicator {
    /// Sends as much of each backlog as its peer has room for, and keeps the rest within its bound.
    pub(super) fn send_backlogs(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        if inner.receivers.values().all(|receiver| receiver.backlog.is_empty()) {
            return;
        }
        let audience = &self.audience(&inner);
        let awaited = self.commits.slots();
        let ReplicatorState { receivers, position, .. } = &mut *inner;
        for receiver in receivers.values_mut() {
            Outlet { replicator: self, audience, receiver, position }.send_backlog(&awaited);
        }
        while receivers.values().map(|it| it.backlog.bytes()).sum::<usize>() > BACKLOGS_BYTES_MAX
            && let Some(receiver) = receivers.values_mut().max_by_key(|it| it.backlog.bytes())
        {
            tracing::info!(peer = %receiver.node_id, "a peer is too far behind and will pull all keys");
            receiver.lose_track();
        }
    }

    /// Sends the states of `keys` to one peer, behind all changes. Returns when they are sent or in its backlog.
    pub async fn send_keys_to(self: &Arc<Self>, node_id: &str, keys: Vec<KeyBuf>) {
        let mut keys = keys.into_iter();
        while keys.len() != 0 {
            self.wait_while(|receiver| receiver.node_id == node_id && !receiver.has_room(Load::Background)).await;
            let mut inner = self.inner.lock();
            let audience = &self.audience(&inner);
            let ReplicatorState { receivers, position, .. } = &mut *inner;
            // A peer without a receiver will see the new position as a gap.
            *position += 1;
            let since = *position;
            let Some(receiver) = receivers.get_mut(node_id) else { return };
            let mut changes = keys.by_ref().map(|key| Change { key, since, end: None });
            if !receiver.has_room(Load::Background) || !receiver.backlog.is_empty() {
                return changes.for_each(|change| receiver.defer(change, Instant::now()));
            }
            Outlet { replicator: self, audience, receiver, position }.send(|_| changes.next());
        }
    }

    /// Sends some of a long series of changes, and waits until the peers have room for more. Otherwise the series would
    /// fill their backlogs.
    pub async fn send_paced(self: &Arc<Self>) {
        self.tick();
        self.wait_while(|receiver| !receiver.has_room(Load::Bulk)).await;
    }

    /// Waits while a peer `is_busy` and still acknowledges batches, at most for [`WAIT_MAX`].
    async fn wait_while(&self, is_busy: impl Fn(&Receiver) -> bool) {
        let begun = Instant::now();
        loop {
            let acked = self.acked.notified();
            let until = {
                let inner = self.inner.lock();
                let busy = inner.receivers.values().filter(|receiver| is_busy(receiver));
                let oldest = busy.filter_map(|it| it.unacked.front().map(|sent| sent.at).or(it.waiting.since()));
                oldest.map(|at| at.min(begun) + WAIT_MAX).max()
            };
            match until.filter(|until| Instant::now() < *until) {
                Some(until) => _ = tokio::time::timeout_at(until, acked).await,
                None => return,
            }
        }
    }
}
