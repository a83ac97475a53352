//! Builds each receiver's batches from the changes, sends them and tracks the acknowledgements.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::wire::message::{AppliedIds, Batch, Receipt, Request, Response};
use kv_store::placement;
use kv_store::record::{Body, KeyBuf, KeyState};
use kv_store::store::Shortage;
use tokio::time::Instant;

use super::schedule::Waiting;
use super::scope::{Scope, Wanted};
use super::{Replicator, ReplicatorState, weight};
use crate::busy::until_free;

/// Most bytes of keys and values in a batch or page (a single larger value travels alone).
pub const BATCH_BYTES_MAX: usize = 256 * 1024;

/// Most unacknowledged batches for one peer. Beyond that, the peer is marked as behind and pulls later.
const UNACKED_MAX: usize = 64;

/// A long series of changes waits while a peer has so many unacknowledged batches, unless the oldest is older than this.
const PACED: (usize, Duration) = (8, Duration::from_secs(1));

/// How long a peer is skipped as a replica after it had no memory for a value.
const NO_ROOM_FOR: Duration = Duration::from_secs(10);

/// Interval at which a receiver that gets no batches is sent this host's position.
const POSITION_EVERY: Duration = Duration::from_millis(500);

/// Passes over the store that may yield the request ids of a copy: the pass that sent the copy, and the next.
const PASSES_WITH_IDS: u8 = 2;

/// A peer that receives this host's batches.
#[derive(Default)]
pub(super) struct Receiver {
    pub unacked: VecDeque<(u64, Instant)>,
    /// Batches that wait for its next scheduled tick.
    pub waiting: Waiting,
    /// Receipts that wait, too. They leave before the next batch.
    pub receipts: Vec<Receipt>,
    /// It may have missed a batch. It will be sent this host's position, so that it sees the gap.
    pub behind: bool,
    /// Its last acknowledgement said that it has to pull earlier batches.
    is_pulling: bool,
    /// It was sent all of its batches after this position, and had room for them.
    pub complete_since: u64,
    /// Position of the last batch that it failed to acknowledge, to vouch for or to store.
    pub unvouched: u64,
    /// Position of the last batch that was sent or queued for it, and the time of the last send.
    pub last: u64,
    sent_at: Option<Instant>,
    /// The copies that it has asked for; `None`: it has not asked yet.
    pub wants: Option<Wanted>,
    /// Its batches after this position were built for `wants`.
    pub wants_since: u64,
    /// It gets applied request ids for this many more passes.
    ids_for: u8,
    /// It has finished a pull and needs the applied request ids.
    pub owed_applied_ids: bool,
    /// Until then it is skipped as a replica of large values.
    no_room_until: Option<Instant>,
}

impl Receiver {
    fn at(position: u64) -> Self {
        Self { complete_since: position, last: position, ..Self::default() }
    }

    /// Records which copies it wants in the batches after `position`.
    pub fn set_wants(&mut self, wants: Wanted, position: u64) {
        if *self.wants.as_ref().unwrap_or(&Wanted::All) != wants {
            self.wants_since = position;
        }
        self.wants = Some(wants);
    }

    /// Whether the keys of `slot` belong to its part of every batch after position `begun`.
    pub fn gets_slot(&self, slot: u16, begun: u64) -> bool {
        self.wants_since <= begun && self.wants.as_ref().is_none_or(|wants| wants.contains(slot))
    }

    /// This receiver's part of `copies`. The last argument lists, for each large value, the members that get its bytes.
    fn part_of(&self, node_id: &str, copies: &[KeyState], replicas: &[Option<Vec<&str>>]) -> Vec<KeyState> {
        match &self.wants {
            Some(Wanted::Slots(set)) => {
                let wanted = |copy: &&KeyState| set.contains(placement::slot(copy.key.as_key().name));
                copies.iter().filter(wanted).cloned().collect()
            }
            Some(Wanted::All) | None => copies
                .iter()
                .zip(replicas)
                .map(|(copy, replicas)| match replicas {
                    Some(replicas) if !replicas.contains(&node_id) && !copy.state.is_diverged_set() => {
                        as_placeholder(copy)
                    }
                    _ => copy.clone(),
                })
                .collect(),
        }
    }
}

/// A copy without the bytes.
pub(super) fn as_placeholder(copy: &KeyState) -> KeyState {
    let mut state = copy.state.clone();
    if let Body::Bytes(bytes) = &state.body {
        state.body = Body::Placeholder { len: bytes.len() as u32 };
    }
    KeyState { key: copy.key.clone(), state }
}

/// Whether `copy` holds the bytes of a large value.
pub(super) fn is_large(scope: &Scope, copy: &KeyState) -> bool {
    matches!(&copy.state.body, Body::Bytes(bytes) if scope.is_large(bytes.len()))
}

impl ReplicatorState {
    /// Finds or creates the receiver for `node_id`. A new one has none of the batches up to `position`.
    pub(super) fn receiver(&mut self, node_id: &str, position: u64) -> &mut Receiver {
        self.receivers.entry(node_id.to_string()).or_insert_with(|| Receiver::at(position))
    }

    /// Peers that are skipped as replicas for lack of memory.
    pub(super) fn without_room(&self) -> BTreeSet<String> {
        let now = Instant::now();
        let full = |receiver: &Receiver| receiver.no_room_until.is_some_and(|until| now < until);
        self.receivers.iter().filter(|(_, receiver)| full(receiver)).map(|(node_id, _)| node_id.clone()).collect()
    }
}

impl Replicator {
    pub(super) fn send(self: &Arc<Self>, mut copies: Vec<KeyState>, applied: Vec<(u64, u64)>) {
        // An owner that lacks a value's bytes sends no state of it, so that other hosts keep their bytes.
        copies.retain(|copy| !matches!(copy.state.body, Body::Placeholder { .. }));
        if copies.is_empty() && !applied.is_empty() {
            self.send_batch(Vec::new(), by_stream(&applied));
        }
        while !copies.is_empty() {
            let mut bytes = 0;
            let fits = copies
                .iter()
                .take_while(|copy| {
                    let first = bytes == 0;
                    bytes += weight(copy);
                    first || bytes <= BATCH_BYTES_MAX
                })
                .count();
            let rest = copies.split_off(fits);
            let batch = std::mem::replace(&mut copies, rest);
            // The ids go with the last batch: never before a state that shows their effect.
            let ids = if copies.is_empty() { by_stream(&applied) } else { Vec::new() };
            self.send_batch(batch, ids);
        }
    }

    fn send_batch(self: &Arc<Self>, copies: Vec<KeyState>, applied: Vec<AppliedIds>) {
        let view = self.peers.view();
        let mut inner = self.inner.lock();
        inner.position += 1;
        let position = inner.position;
        let (scope, no_room, me) = (inner.scope.clone(), inner.without_room(), &view.me().info.node_id);
        let replicas: Vec<Option<Vec<&str>>> = copies
            .iter()
            .map(|copy| {
                let slot = placement::slot(copy.key.as_key().name);
                is_large(&scope, copy).then(|| {
                    if copy.state.byte_len() > Some(self.spare_copy_max(copy.key.as_key())) {
                        return scope.replicas(slot, me, &no_room);
                    }
                    let with_room =
                        view.members.iter().filter(|it| !it.info.client && !no_room.contains(&it.info.node_id));
                    with_room.map(|member| member.info.node_id.as_str()).collect()
                })
            })
            .collect();
        for member in view.members.iter().filter(|member| !member.is_me) {
            let receiver = inner.receiver(&member.info.node_id, position - 1);
            let unasked = receiver.wants.is_none() && !scope.copies_all();
            if receiver.behind || unasked || receiver.unacked.len() >= UNACKED_MAX {
                receiver.behind = true;
                continue;
            }
            let part = receiver.part_of(&member.info.node_id, &copies, &replicas);
            if !part.is_empty() {
                receiver.ids_for = PASSES_WITH_IDS;
            }
            let all = matches!(receiver.wants, None | Some(Wanted::All));
            let ids = if all || receiver.ids_for > 0 { applied.clone() } else { Vec::new() };
            receiver.ids_for = receiver.ids_for.saturating_sub(u8::from(!applied.is_empty()));
            if part.is_empty() && ids.is_empty() {
                continue;
            }
            let batch = Batch { position, after: receiver.last, copies: part, applied: ids };
            self.schedule(&scope, receiver, &member.info.node_id, batch);
        }
    }

    /// Sends an empty batch with this host's position to peers that are behind, or whose part of the last batches was
    /// empty.
    pub(super) fn send_positions(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        let (position, scope) = (inner.position, inner.scope.clone());
        for (node_id, receiver) in inner.receivers.iter_mut() {
            let quiet = receiver.last < position
                && receiver.waiting.since().is_none()
                && receiver.sent_at.is_none_or(|at| at.elapsed() >= POSITION_EVERY);
            if !(receiver.behind || quiet) || !receiver.unacked.is_empty() || !self.peers.is_up(node_id) {
                continue;
            }
            let after = if receiver.behind {
                // The receiver will pull, and the pull covers the queued batches.
                receiver.waiting = Waiting::default();
                (receiver.behind, receiver.complete_since) = (false, position);
                // Force a gap if the receiver has not yet named the slots that it wants: its pull names them.
                if receiver.wants.is_none() && !scope.copies_all() { u64::MAX } else { position }
            } else {
                receiver.last
            };
            let batch = Batch { position, after, copies: Vec::new(), applied: Vec::new() };
            self.post(&scope, receiver, node_id, batch);
        }
    }

    pub(super) fn post(self: &Arc<Self>, scope: &Scope, receiver: &mut Receiver, node_id: &str, batch: Batch) {
        self.post_receipts(receiver, node_id);
        let (position, sent, sent_ms) = (batch.position, Instant::now(), self.peers.since_boot_ms());
        let large = (0..).zip(&batch.copies).filter(|(_, copy)| is_large(scope, copy));
        let large: BTreeMap<u32, KeyBuf> = large.map(|(place, copy)| (place, copy.key.clone())).collect();
        let Ok(in_flight) = self.peers.send(node_id, Request::Replicate(batch)) else {
            receiver.behind = true;
            return;
        };
        (receiver.last, receiver.sent_at) = (position, Some(sent));
        receiver.unacked.push_back((position, sent));
        let (replicator, node_id) = (self.clone(), node_id.to_string());
        tokio::spawn(async move {
            let answer = in_flight.reply.await;
            let is_pulling = matches!(&answer, Ok(Ok(Response::Acked { position: has, .. })) if *has < position);
            let (mut acked, mut stored, mut vouched) = (false, false, false);
            if let Ok(Ok(Response::Acked { full, vouches, shortage, .. })) = answer {
                if vouches {
                    replicator.peers.note_vouch(&node_id, sent_ms);
                }
                replicator.owe(shortage);
                replicator.refused(&node_id, &full, &large);
                // If only the bytes of a large value did not fit, the receiver has the placeholder.
                stored = full.iter().all(|place| large.contains_key(place));
                (acked, vouched) = (true, vouches && stored);
            }
            let mut inner = replicator.inner.lock();
            if let Some(receiver) = inner.receivers.get_mut(&node_id) {
                receiver.unacked.retain(|(sent, _)| *sent != position);
                receiver.behind |= !acked;
                receiver.is_pulling = is_pulling;
                if acked && !stored {
                    receiver.complete_since = receiver.complete_since.max(position);
                }
                if !vouched {
                    receiver.unvouched = receiver.unvouched.max(position);
                }
            }
            drop(inner);
            replicator.acked.notify_waiters();
        });
    }

    /// Notes a peer's request to evict. Several peers may ask for the same batch, and one eviction serves them all.
    fn owe(&self, shortage: Option<Shortage>) {
        let mut inner = self.inner.lock();
        inner.owed = inner.owed.into_iter().chain(shortage).max_by_key(|shortage| shortage.bytes);
    }

    /// Handles the copies for which `node_id` had no memory. The `large` ones are sent again, to the next member.
    fn refused(&self, node_id: &str, full: &[u32], large: &BTreeMap<u32, KeyBuf>) {
        if full.is_empty() {
            return;
        }
        let elsewhere: Vec<&KeyBuf> = full.iter().filter_map(|place| large.get(place)).collect();
        let mut inner = self.inner.lock();
        if inner.full_log.due() {
            tracing::warn!(peer = %node_id, copies = full.len(), "a peer has no memory for copies (ephpm_kv.memory)");
        }
        if !elsewhere.is_empty()
            && let Some(receiver) = inner.receivers.get_mut(node_id)
        {
            receiver.no_room_until = Some(Instant::now() + NO_ROOM_FOR);
        }
        drop(inner);
        elsewhere.iter().for_each(|key| self.store.mark_dirty(key.as_key()));
    }

    pub(super) fn publish_lag(&self) {
        let inner = self.inner.lock();
        let oldest_of = |receiver: &Receiver| {
            let unacked = receiver.unacked.front().map(|(_, at)| *at);
            unacked.into_iter().chain(receiver.waiting.since()).min()
        };
        let oldest = inner.receivers.values().filter_map(oldest_of).min();
        let lag_ms = oldest.map_or(0, |at| at.elapsed().as_millis() as u64);
        self.peers.table().replication_lag_ms.store(lag_ms, Ordering::Relaxed);
    }

    /// Sends some of a long series of changes, and waits until the peers have room for more. A longer queue would delay
    /// the calls behind it, and a full one would make its peer pull all keys again. Returns the same entries as
    /// [`Replicator::tick`].
    pub async fn send_paced(self: &Arc<Self>) -> Vec<KeyState> {
        let (foreign, _) = self.tick();
        loop {
            let acked = self.acked.notified();
            let until = {
                let inner = self.inner.lock();
                let busy = inner.receivers.values().filter(|receiver| receiver.unacked.len() >= PACED.0);
                busy.filter_map(|receiver| receiver.unacked.front()).map(|(_, sent)| *sent + PACED.1).max()
            };
            match until.filter(|until| Instant::now() < *until) {
                Some(until) => _ = tokio::time::timeout_at(until, acked).await,
                None => return foreign,
            }
        }
    }

    /// Whether `node_id` has acknowledged all changes and applied request ids, including the ids that follow a pull.
    pub fn has_acked_all(&self, node_id: &str) -> bool {
        let inner = self.inner.lock();
        let all = |receiver: &Receiver| {
            let sent = receiver.unacked.is_empty() && receiver.waiting.since().is_none();
            sent && !receiver.behind && !receiver.owed_applied_ids
        };
        // If a paused process holds a shard, the request ids in that shard are not drained.
        inner.all_drained && inner.receivers.get(node_id).is_some_and(all)
    }

    /// Like [`Self::has_acked_all`], and `node_id` has pulled the batches that it missed. If not, asks it again.
    pub fn has_received_all(self: &Arc<Self>, node_id: &str) -> bool {
        if !self.has_acked_all(node_id) {
            return false;
        }
        let mut inner = self.inner.lock();
        let (position, scope) = (inner.position, inner.scope.clone());
        let Some(receiver) = inner.receivers.get_mut(node_id).filter(|it| it.is_pulling) else { return true };
        let batch = Batch { position, after: receiver.last, copies: Vec::new(), applied: Vec::new() };
        self.post(&scope, receiver, node_id, batch);
        false
    }

    /// Sends all changes and waits until `node_id` has acknowledged them. The peer reports having everything up to
    /// `synced_to`. Returns `false` on timeout, if some changes could not be sent, or if the peer lacks batches after
    /// `synced_to`. Also returns the same entries as [`Replicator::tick`].
    pub async fn flush_to(self: &Arc<Self>, node_id: &str, synced_to: u64, timeout: Duration) -> (bool, Vec<KeyState>) {
        let (foreign, all) = self.drain_all().await;
        {
            let mut inner = self.inner.lock();
            let scope = inner.scope.clone();
            if let Some(receiver) = inner.receivers.get_mut(node_id) {
                self.post_waiting(&scope, receiver, node_id);
            }
        }
        let deadline = Instant::now() + timeout;
        let done = async {
            loop {
                let acked = self.acked.notified();
                let state = {
                    let inner = self.inner.lock();
                    inner.receivers.get(node_id).map(|receiver| {
                        (receiver.behind || synced_to < receiver.complete_since, receiver.unacked.is_empty())
                    })
                };
                match state {
                    Some((false, true)) => return true,
                    // The peer has to pull first.
                    Some((true, _)) | None => return false,
                    Some(_) => acked.await,
                }
            }
        };
        (tokio::time::timeout_at(deadline, done).await.unwrap_or(false) && all, foreign)
    }

    /// Resends this host's large values whose replicas have changed. A new replica gets the bytes, and a former one
    /// gets a placeholder.
    pub(super) async fn replicas_changed(self: Arc<Self>, before: Arc<Scope>, after: Arc<Scope>) {
        let me = self.peers.view().me().info.node_id.clone();
        let nobody = BTreeSet::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let (values, next) = until_free(|| self.store.values(from, after.small_value_max())).await;
            for held in values.iter().filter(|held| held.whole) {
                let slot = placement::slot(held.key.as_key().name);
                if self.peers.table().holds(slot)
                    && before.replicas(slot, &me, &nobody) != after.replicas(slot, &me, &nobody)
                {
                    self.store.mark_dirty(held.key.as_key());
                }
            }
            cursor = next;
            tokio::task::yield_now().await;
        }
    }
}

fn by_stream(applied: &[(u64, u64)]) -> Vec<AppliedIds> {
    let mut streams: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (stream, id) in applied {
        streams.entry(*stream).or_default().push(*id);
    }
    streams.into_iter().map(|(stream, ids)| AppliedIds { stream, ids }).collect()
}
