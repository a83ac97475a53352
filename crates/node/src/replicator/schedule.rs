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
use kv_net::wire::message::{AppliedIds, Batch, Receipt, Request};
use kv_store::record::KeyState;
use tokio::time::Instant;

use super::backlog::Change;
use super::receivers::{BATCH_BYTES_MAX, Receiver};
use super::scope::Rules;
use super::{Replicator, weight};

/// Peers that get a batch at each tick, unless [`TICKS_MAX`] requires more.
const PEERS_PER_TICK: usize = 2;

/// Most ticks between two batches for one peer.
const TICKS_MAX: usize = 5;

/// Changed states. The queues of all receivers that get them share them.
#[derive(Default)]
pub(super) struct Changes {
    pub copies: Vec<KeyState>,
    bytes: usize,
    pub has_large: bool,
}

impl Changes {
    pub fn of(rules: &Rules, copies: Vec<KeyState>) -> Arc<Self> {
        let has_large = copies.iter().any(|copy| rules.has_large_bytes(copy));
        Arc::new(Self { bytes: copies.iter().map(weight).sum(), has_large, copies })
    }
}

/// What a receiver gets at one position.
pub(super) struct Part {
    pub position: u64,
    pub changes: Arc<Changes>,
    /// Streams and request ids.
    pub applied: Arc<[(u64, u64)]>,
}

/// The parts queued for one receiver, each with the time when it was queued.
#[derive(Default)]
pub(super) struct Waiting {
    parts: Vec<(Instant, Part)>,
    /// The position of the receiver's batch before these.
    after: u64,
    pub bytes: usize,
    /// They have data that only replicas get, so they leave at the next tick.
    is_due: bool,
}

impl Waiting {
    fn add(&mut self, after: u64, part: Part) {
        if self.parts.is_empty() {
            self.after = after;
        }
        self.bytes += part.changes.bytes;
        self.parts.push((Instant::now(), part));
    }

    /// When the oldest part was queued.
    pub(super) fn since(&self) -> Option<Instant> {
        self.parts.first().map(|(since, _)| *since)
    }

    /// Whether all queued parts come after `position`.
    pub(super) fn begins_after(&self, position: u64) -> bool {
        self.parts.first().is_none_or(|(_, part)| part.position > position)
    }

    /// Merges the queue into one batch with the latest copy of each key. Subtracts each copy's waiting time from its
    /// TTL.
    fn into_batch(self, now: Instant) -> Option<Batch> {
        let position = self.parts.last()?.1.position;
        let mut copies = Vec::with_capacity(self.parts.iter().map(|(_, part)| part.changes.copies.len()).sum());
        // One part has each key once.
        let mut seen = (self.parts.len() > 1).then(|| HashSet::with_capacity(copies.capacity()));
        for (since, part) in self.parts.iter().rev() {
            let waited_ms = now.saturating_duration_since(*since).as_millis() as u64;
            let all = part.changes.copies.iter().rev();
            let unseen = all.filter(|copy| seen.as_mut().is_none_or(|seen| seen.insert(&copy.key)));
            for mut copy in unseen.cloned() {
                copy.state.ttl_ms = copy.state.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(waited_ms).max(1));
                copies.push(copy);
            }
        }
        copies.reverse();
        let applied = by_stream(self.parts.iter().flat_map(|(_, part)| part.applied.iter().copied()).collect());
        Some(Batch { position, after: self.after, copies, applied })
    }
}

/// Lists each stream once, because the receiver takes two locks for each.
fn by_stream(mut applied: Vec<(u64, u64)>) -> Vec<AppliedIds> {
    applied.sort_unstable();
    let streams = applied.chunk_by(|one, next| one.0 == next.0);
    streams.map(|ids| AppliedIds { stream: ids[0].0, ids: ids.iter().map(|(_, id)| *id).collect() }).collect()
}

/// The peers that get a batch at `tick`. Members and clients are grouped separately, so that the members, which may
/// have to take over, are spread evenly over the ticks.
fn due(view: &View, tick: usize) -> impl Iterator<Item = &str> {
    let peers = view.members.len().saturating_sub(1);
    let group = |client: bool| {
        let of_kind = view.others().filter(move |member| member.info.client == client);
        let groups = if client { groups(peers) } else { groups(of_kind.clone().count()) };
        of_kind.enumerate().filter(move |(index, _)| index % groups == tick % groups)
    };
    group(false).chain(group(true)).map(|(_, member)| member.info.node_id.as_str())
}

fn groups(peers: usize) -> usize {
    peers.div_ceil(PEERS_PER_TICK).clamp(1, TICKS_MAX)
}

impl Replicator {
    /// Queues a part for the receiver's tick.
    pub(super) fn schedule(self: &Arc<Self>, receiver: &mut Receiver, part: Part) {
        let after = receiver.last;
        if receiver.waiting.bytes + part.changes.bytes > BATCH_BYTES_MAX {
            self.post_waiting(receiver);
        }
        receiver.last = part.position;
        receiver.waiting.is_due |= !self.peers.table().copies_all() || part.changes.has_large;
        receiver.waiting.add(after, part);
    }

    /// Sends one receiver's queue now, regardless of the schedule.
    pub(super) fn post_waiting(self: &Arc<Self>, receiver: &mut Receiver) {
        self.post_receipts(receiver);
        if let Some(batch) = std::mem::take(&mut receiver.waiting).into_batch(Instant::now()) {
            let changes = batch.copies.iter().map(|copy| Change::of(copy, batch.after + 1)).collect();
            self.post(receiver, batch, changes);
        }
    }

    /// Sends the queues of the receivers that `is_due` picks.
    pub(super) fn post_waiting_of(self: &Arc<Self>, is_due: impl Fn(&Receiver) -> bool) {
        for receiver in self.inner.lock().receivers.values_mut().filter(|receiver| is_due(receiver)) {
            self.post_waiting(receiver);
        }
    }

    /// Advances the schedule and sends the queues that are due.
    pub(super) fn send_scheduled(self: &Arc<Self>) {
        let view = self.peers.view();
        let mut inner = self.inner.lock();
        inner.tick = inner.tick.wrapping_add(1);
        let due: BTreeSet<&str> = due(&view, inner.tick).collect();
        drop(inner);
        self.post_waiting_of(|receiver| receiver.waiting.is_due || due.contains(receiver.node_id.as_str()));
    }

    /// Has `receipt` reach `node_id` before the change that it names.
    pub fn queue_receipt(&self, node_id: &str, receipt: Receipt) {
        self.inner.lock().receiver(node_id).receipts.push(receipt);
    }

    pub(super) fn post_receipts(&self, receiver: &mut Receiver) {
        for receipt in receiver.receipts.drain(..) {
            // An undo sends its receipt again.
            let _ = self.peers.send(&receiver.node_id, Request::Receipt(receipt));
        }
    }

    /// Sends the receipts now, because changes are about to leave in another way than by a batch.
    pub(super) fn post_all_receipts(&self) {
        self.inner.lock().receivers.values_mut().for_each(|receiver| self.post_receipts(receiver));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kv_store::record::{Body, Incarnation, KeyBuf, Stamp, State, Term};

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
        KeyState { key: KeyBuf::from_parts(name.as_bytes(), 0).expect("a key"), state }
    }

    fn part(position: u64, copies: Vec<KeyState>) -> Part {
        Part { position, changes: Arc::new(Changes { copies, ..Changes::default() }), applied: [(7, position)].into() }
    }

    #[test]
    fn few_peers_get_a_batch_at_every_tick_and_many_within_five() {
        assert_eq!([0, 1, 2, 3, 4, 6, 9, 11, 49].map(groups), [1, 1, 1, 2, 2, 3, 5, 5, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn queued_batches_merge_with_the_latest_state_of_each_key() {
        let mut waiting = Waiting::default();
        assert!(waiting.since().is_none());
        waiting
            .add(3, part(5, vec![copy("a", Stamp::from_bits(1), None), copy("b", Stamp::from_bits(1), Some(1_000))]));
        tokio::time::advance(Duration::from_millis(10)).await;
        waiting.add(5, part(6, vec![copy("c", Stamp::from_bits(1), Some(15)), copy("a", Stamp::from_bits(2), None)]));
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
        assert_eq!(all.applied, [AppliedIds { stream: 7, ids: vec![5, 6] }]);
        assert!(Waiting::default().into_batch(Instant::now()).is_none());
    }
}
