//! Sends batches within each peer's window, and takes back those that fail. See `docs/design/catching-up.md`.
//!
//! A change that a peer lacks is always in one of three places: the queue for its tick, an unacknowledged batch, or
//! its backlog. If that no longer holds, the peer is shown a gap, and pulls all keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::wire::message::{Batch, Request, Response};
use kv_store::record::KeyBuf;
use tokio::time::Instant;

use super::backlog::{Backlog, Change};
use super::receivers::Receiver;
use super::{Replicator, ReplicatorState, weight};
use crate::task;

/// Interval at which a receiver that gets no batches is sent this host's position.
const POSITION_EVERY: Duration = Duration::from_millis(500);

/// Whether a peer gets batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Flow {
    #[default]
    Open,
    /// A batch has failed, or a connection is new. Changes go to the backlog until all batches have their answer.
    Interrupted,
    /// This host does not know what the peer lacks, and lists nothing. The peer will pull.
    Lost,
}

/// What a batch carries. Each kind leaves room in the window for the kinds before it.
#[derive(Clone, Copy)]
pub(super) enum Load {
    /// The keys that a commit waits for.
    Awaited,
    /// Fresh changes without large values.
    Small,
    /// Large values, and the backlog.
    Bulk,
    /// Keys that have not changed.
    Background,
}

impl Load {
    /// No batch of this kind leaves while so many batches, or so many bytes, are unacknowledged. Calls and pings use
    /// the same connection, and wait behind these.
    fn window(self) -> (usize, usize) {
        match self {
            Self::Awaited => (128, 2048 * 1024),
            Self::Small => (64, 1024 * 1024),
            Self::Bulk => (48, 512 * 1024),
            Self::Background => (32, 128 * 1024),
        }
    }
}

/// A batch that awaits its acknowledgement.
pub(super) struct Sent {
    pub at: Instant,
    position: u64,
    after: u64,
    bytes: usize,
    changes: Vec<Change>,
    has_ids: bool,
}

impl Sent {
    /// Whether it has anything up to the position `end`. A later batch can: it was merged, or is from the backlog.
    fn has_any(&self, slot: Option<u16>, end: u64) -> bool {
        let is_awaited = |it: &Change| it.since <= end && slot.is_none_or(|slot| slot == it.slot());
        let has_earlier_ids = self.has_ids && self.after < end;
        self.position <= end || has_earlier_ids || self.changes.iter().any(is_awaited)
    }
}

impl Receiver {
    pub fn is_open(&self) -> bool {
        self.flow == Flow::Open
    }

    /// Whether all changes are on their way, and more can follow.
    pub fn is_current(&self) -> bool {
        self.backlog.is_empty() && self.has_room(Load::Small)
    }

    /// Whether it has acknowledged all changes.
    pub fn is_idle(&self) -> bool {
        self.is_open() && self.lags_since().is_none()
    }

    pub fn has_room(&self, load: Load) -> bool {
        let (batches_max, bytes_max) = load.window();
        let bytes: usize = self.unacked.iter().map(|sent| sent.bytes).sum();
        self.is_open() && self.unacked.len() < batches_max && bytes + self.waiting.bytes < bytes_max
    }

    /// Whether it has acknowledged the changes up to the position `end`, of `slot` or of all slots.
    pub fn has_acked(&self, slot: Option<u16>, end: u64) -> bool {
        self.is_open()
            && self.waiting.begins_after(end)
            && !self.unacked.iter().any(|sent| sent.has_any(slot, end))
            && !self.backlog.has_any(slot, end)
    }

    /// Since when it has lacked a change.
    pub fn lags_since(&self) -> Option<Instant> {
        let sent = self.unacked.front().map(|sent| sent.at);
        [sent, self.waiting.since(), self.backlog.begun()].into_iter().flatten().min()
    }

    /// Lists a change that it should have got at the time `due`.
    pub fn defer(&mut self, change: Change, due: Instant) {
        if self.flow != Flow::Lost {
            self.backlog.add(change, due);
        }
    }

    pub fn interrupt(&mut self) {
        if self.is_open() {
            self.flow = Flow::Interrupted;
        }
    }

    pub fn lose_track(&mut self) {
        self.flow = Flow::Lost;
        self.backlog = Backlog::default();
    }

    /// Goes back to the position before a batch that may not have been stored.
    fn take_back(&mut self, sent: Sent) {
        self.interrupt();
        self.last = self.last.min(sent.after);
        self.owed_applied_ids |= sent.has_ids;
        sent.changes.into_iter().for_each(|change| self.defer(change, sent.at));
    }

    /// Records the answer to the batch at `position`. `large` has its large values, by their places.
    fn note_answer(&mut self, position: u64, answer: Option<&Response>, large: &BTreeMap<u32, KeyBuf>) {
        let index = self.unacked.iter().position(|sent| sent.position == position);
        // Otherwise the peer has left the view since, and has returned.
        let Some(sent) = index.and_then(|index| self.unacked.remove(index)) else { return };
        let Some(Response::Acked { position: has, full, vouches, .. }) = answer else {
            if let Some(Response::Error(_)) = answer {
                self.stalled_at = Some(Instant::now());
            }
            return self.take_back(sent);
        };
        self.is_pulling = *has < position;
        // If only the bytes of a large value did not fit, the receiver has the placeholder.
        if !full.iter().all(|place| large.contains_key(place)) {
            self.complete_since = self.complete_since.max(position);
        }
        if !vouches {
            self.unvouched = self.unvouched.max(position);
        }
    }
}

impl ReplicatorState {
    /// Drops the receivers that have left the view.
    pub(super) fn forget_departed_receivers(&mut self, view: &View) {
        self.receivers.retain(|node_id, receiver| {
            let stays = view.has(node_id);
            if !stays && !receiver.is_idle() {
                // It may have the latest batch but not its backlog. It must see a gap if it returns.
                self.position += 1;
            }
            stays
        });
    }
}

impl Replicator {
    /// Returns this host's position. Peers that have had no part in the last batches learn it at the next tick.
    pub fn spread_position(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.receivers.values_mut().for_each(|receiver| receiver.sent_at = None);
        inner.position
    }

    /// Sends an empty batch with this host's position to peers whose part of the last batches was empty. It also opens
    /// the flow again, because only an empty batch makes a peer pull if it has a gap.
    pub(super) fn send_positions(self: &Arc<Self>) {
        let ReplicatorState { receivers, position, scope, .. } = &mut *self.inner.lock();
        for (node_id, receiver) in receivers {
            let is_quiet = receiver.last < *position
                && receiver.waiting.since().is_none()
                && receiver.sent_at.is_none_or(|at| at.elapsed() >= POSITION_EVERY);
            let is_due = is_quiet || !receiver.is_open();
            if !is_due || !receiver.unacked.is_empty() || !self.peers.is_up(node_id) {
                continue;
            }
            if !receiver.is_open() {
                // This moves the queue to the backlog.
                self.post_waiting(receiver);
                // A pull also names the slots that the peer wants.
                let has_not_asked = !receiver.has_asked && !scope.copies_all();
                if receiver.flow == Flow::Lost || has_not_asked {
                    // No batch has this position, so the peer sees a gap.
                    *position += 1;
                    receiver.last = *position;
                }
                receiver.flow = Flow::Open;
                receiver.complete_since = *position;
            }
            let batch = Batch { position: *position, after: receiver.last, copies: Vec::new(), applied: Vec::new() };
            self.post(receiver, batch, Vec::new());
        }
    }

    /// Sends a batch now. If it fails, `changes` go to the backlog.
    pub(super) fn post(self: &Arc<Self>, receiver: &mut Receiver, batch: Batch, changes: Vec<Change>) {
        self.post_receipts(receiver);
        let Batch { position, after, .. } = batch;
        let bytes = batch.copies.iter().map(weight).sum();
        let sent = Sent { at: Instant::now(), position, after, bytes, changes, has_ids: !batch.applied.is_empty() };
        if !receiver.is_open() {
            return receiver.take_back(sent);
        }
        let sent_ms = self.peers.since_boot_ms();
        let large = (0..).zip(&batch.copies).filter(|(_, copy)| self.rules.has_large_bytes(copy));
        let large: BTreeMap<u32, KeyBuf> = large.map(|(place, copy)| (place, copy.key.clone())).collect();
        let Ok(in_flight) = self.peers.send(&receiver.node_id, Request::Replicate(batch)) else {
            return receiver.take_back(sent);
        };
        receiver.last = position;
        receiver.sent_at = Some(sent.at);
        receiver.unacked.push_back(sent);
        let replicator = self.clone();
        let node_id = receiver.node_id.clone();
        task::spawn(async move {
            let answer = in_flight.answer().await.ok();
            if let Some(Response::Acked { full, vouches, shortage, .. }) = &answer {
                if *vouches {
                    replicator.peers.note_vouch(&node_id, sent_ms);
                }
                // Several peers may ask for room for the same batch, and one eviction serves them all.
                let mut inner = replicator.inner.lock();
                inner.owed = inner.owed.into_iter().chain(*shortage).max_by_key(|shortage| shortage.bytes);
                drop(inner);
                replicator.refused(&node_id, full, &large);
            }
            if let Some(receiver) = replicator.inner.lock().receivers.get_mut(&node_id) {
                receiver.note_answer(position, answer.as_ref(), &large);
            }
            replicator.send_backlogs();
            replicator.acked.notify_waiters();
        });
    }
}

#[cfg(test)]
mod tests {
    use kv_store::record::Key;

    use super::*;

    fn sent(after: u64, position: u64, changes: Vec<Change>) -> Sent {
        Sent { at: Instant::now(), position, after, bytes: 0, changes, has_ids: false }
    }

    fn change_at(since: u64) -> Change {
        Change { key: KeyBuf::new(Key { namespace: b"", name: b"lock" }), since, end: None }
    }

    #[test]
    fn a_commit_waits_for_a_batch_that_was_merged_with_later_ones() {
        let mut receiver = Receiver::default();
        let slot = change_at(5).slot();
        receiver.unacked.push_back(sent(4, 6, vec![change_at(5)]));
        assert!(receiver.has_acked(Some(slot), 4));
        assert!(!receiver.has_acked(Some(slot), 5));
    }

    #[test]
    fn a_commit_waits_for_its_slot_in_the_backlog_and_on_the_way_from_there() {
        let change = change_at(5);
        let slot = change.slot();
        let waits_for_it_alone = |it: &Receiver| !it.has_acked(Some(slot), 5) && it.has_acked(Some(slot ^ 1), 5);
        let mut receiver = Receiver::default();
        receiver.defer(change, Instant::now());
        assert!(waits_for_it_alone(&receiver));
        let changes = Vec::from_iter(receiver.backlog.take_next());
        receiver.unacked.push_back(sent(4, 9, changes));
        assert!(waits_for_it_alone(&receiver));
        assert!(!receiver.has_acked(None, 5));
    }
}
