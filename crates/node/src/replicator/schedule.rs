//! The batch schedule: with few peers, each gets a batch at every tick; with more, they are served round-robin.
//!
//! The main cost of a batch, whatever its size, is waking two processes. So changes wait for the receiver's tick and
//! are merged into one batch. Every change reaches some member within one tick, and a takeover asks all members. So a
//! killed owner loses no more writes than if it sent to all peers at once.
//!
//! Large values do not wait, and nothing waits above `copy_all_max`, because only the replicas get that data.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use kv_net::cluster::View;
use kv_net::wire::message::{Batch, Receipt, Request};
use kv_store::record::KeyBuf;
use tokio::time::Instant;

use super::backlog::Change;
use super::receivers::{BATCH_BYTES_MAX, Receiver, is_large};
use super::scope::Scope;
use super::{Replicator, weight};

/// Peers that get a batch at each tick, unless [`TICKS_MAX`] requires more.
const PEERS_PER_TICK: usize = 2;

/// Most ticks between two batches for one peer.
const TICKS_MAX: usize = 5;

/// The batches queued for one receiver, each with the time when it was queued.
#[derive(Default)]
pub(super) struct Waiting {
    batches: Vec<(Instant, Batch)>,
    pub bytes: usize,
    /// They have data that only replicas get, so they leave at the next tick.
    is_due: bool,
}

impl Waiting {
    fn add(&mut self, batch: Batch, bytes: usize) {
        self.batches.push((Instant::now(), batch));
        self.bytes += bytes;
    }

    /// When the oldest batch was queued.
    pub(super) fn since(&self) -> Option<Instant> {
        self.batches.first().map(|(since, _)| *since)
    }

    /// Whether all queued batches come after `position`.
    pub(super) fn begins_after(&self, position: u64) -> bool {
        self.batches.first().is_none_or(|(_, batch)| batch.position > position)
    }

    /// Merges the queue into one batch with the latest copy of each key. Subtracts each copy's waiting time from its
    /// TTL.
    fn into_batch(self, now: Instant) -> Option<Batch> {
        let mut batches = self.batches.into_iter().map(|(since, mut batch)| {
            let waited = now.saturating_duration_since(since).as_millis() as u64;
            for ttl_ms in batch.copies.iter_mut().filter_map(|copy| copy.state.ttl_ms.as_mut()) {
                *ttl_ms = ttl_ms.saturating_sub(waited).max(1);
            }
            batch
        });
        let mut all = batches.next()?;
        for mut next in batches {
            all.position = next.position;
            all.copies.append(&mut next.copies);
            all.applied.append(&mut next.applied);
        }
        let mut seen: HashSet<KeyBuf> = HashSet::with_capacity(all.copies.len());
        all.copies.reverse();
        all.copies.retain(|copy| seen.insert(copy.key.clone()));
        all.copies.reverse();
        Some(all)
    }
}

/// The peers that get a batch at `tick`. Members and clients are grouped separately, so that the members, which may
/// have to take over, are spread evenly over the ticks.
fn due(view: &View, tick: usize) -> impl Iterator<Item = &str> {
    let peers = view.members.len().saturating_sub(1);
    let group = |client: bool| {
        let of_kind = view.members.iter().filter(move |member| !member.is_me && member.info.client == client);
        let groups = if client { groups(peers) } else { groups(of_kind.clone().count()) };
        of_kind.enumerate().filter(move |(index, _)| index % groups == tick % groups)
    };
    group(false).chain(group(true)).map(|(_, member)| member.info.node_id.as_str())
}

fn groups(peers: usize) -> usize {
    peers.div_ceil(PEERS_PER_TICK).clamp(1, TICKS_MAX)
}

impl Replicator {
    /// Queues a batch for the receiver's tick.
    pub(super) fn schedule(self: &Arc<Self>, scope: &Scope, receiver: &mut Receiver, node_id: &str, batch: Batch) {
        let bytes = batch.copies.iter().map(weight).sum();
        let is_due = !scope.copies_all() || batch.copies.iter().any(|copy| is_large(scope, copy));
        if receiver.waiting.bytes + bytes > BATCH_BYTES_MAX {
            self.post_waiting(scope, receiver, node_id);
        }
        receiver.last = batch.position;
        receiver.waiting.add(batch, bytes);
        receiver.waiting.is_due |= is_due;
    }

    /// Sends one receiver's queue now, regardless of the schedule.
    pub(super) fn post_waiting(self: &Arc<Self>, scope: &Scope, receiver: &mut Receiver, node_id: &str) {
        self.post_receipts(receiver, node_id);
        if let Some(batch) = std::mem::take(&mut receiver.waiting).into_batch(Instant::now()) {
            let changes = batch.copies.iter().map(|copy| Change::of(copy, batch.after + 1)).collect();
            self.post(scope, receiver, node_id, batch, changes);
        }
    }

    /// Advances the schedule and sends the queues that are due.
    pub(super) fn send_scheduled(self: &Arc<Self>) {
        let view = self.peers.view();
        let mut inner = self.inner.lock();
        inner.tick = inner.tick.wrapping_add(1);
        let (tick, scope) = (inner.tick, inner.scope.clone());
        let due: BTreeSet<&str> = due(&view, tick).collect();
        for (node_id, receiver) in &mut inner.receivers {
            if receiver.waiting.is_due || due.contains(node_id.as_str()) {
                self.post_waiting(&scope, receiver, node_id);
            }
        }
    }

    /// Has `receipt` reach `node_id` before the change that it names.
    pub fn queue_receipt(&self, node_id: &str, receipt: Receipt) {
        let mut inner = self.inner.lock();
        let position = inner.position;
        inner.receiver(node_id, position).receipts.push(receipt);
    }

    pub(super) fn post_receipts(&self, receiver: &mut Receiver, node_id: &str) {
        // An undo sends its receipt again.
        receiver.receipts.drain(..).for_each(|receipt| _ = self.peers.send(node_id, Request::Receipt(receipt)));
    }

    /// Sends the receipts now, because changes are about to leave in another way than by a batch.
    pub(super) fn post_all_receipts(&self) {
        self.inner.lock().receivers.iter_mut().for_each(|(node_id, receiver)| self.post_receipts(receiver, node_id));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kv_net::wire::message::AppliedIds;
    use kv_store::record::{Body, Incarnation, KeyState, Stamp, State, Term};

    use super::*;

    fn copy(name: &'static str, stamp: Stamp, ttl_ms: Option<u64>) -> KeyState {
        let incarnation = Incarnation { stamp: Stamp::from_bits(1), origin: 1 };
        let state = State {
            term: Term::from_bits(1),
            stamp,
            incarnation,
            ttl_ms,
            diverged: None,
            body: Body::Bytes(b"v"[..].into()),
            kind: None,
        };
        KeyState { key: KeyBuf::from_parts(name.as_bytes().into(), 0).expect("a key"), state }
    }

    fn batch(position: u64, after: u64, copies: Vec<KeyState>) -> Batch {
        Batch { position, after, copies, applied: vec![AppliedIds { stream: 7, ids: vec![position] }] }
    }

    #[test]
    fn few_peers_get_a_batch_at_every_tick_and_many_within_five() {
        assert_eq!([0, 1, 2, 3, 4, 6, 9, 11, 49].map(groups), [1, 1, 1, 2, 2, 3, 5, 5, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn queued_batches_merge_with_the_latest_state_of_each_key() {
        let mut waiting = Waiting::default();
        assert!(waiting.since().is_none());
        waiting.add(
            batch(5, 3, vec![copy("a", Stamp::from_bits(1), None), copy("b", Stamp::from_bits(1), Some(1_000))]),
            2,
        );
        tokio::time::advance(Duration::from_millis(10)).await;
        waiting
            .add(batch(6, 5, vec![copy("c", Stamp::from_bits(1), Some(15)), copy("a", Stamp::from_bits(2), None)]), 2);
        tokio::time::advance(Duration::from_millis(20)).await;
        let all = waiting.into_batch(Instant::now()).expect("a batch");
        assert_eq!((all.position, all.after), (6, 3));
        assert_eq!(
            all.copies,
            [
                copy("b", Stamp::from_bits(1), Some(970)),
                copy("c", Stamp::from_bits(1), Some(1)),
                copy("a", Stamp::from_bits(2), None)
            ]
        );
        assert_eq!(all.applied.iter().flat_map(|applied| applied.ids.clone()).collect::<Vec<_>>(), [5, 6]);
        assert!(Waiting::default().into_batch(Instant::now()).is_none());
    }
}
