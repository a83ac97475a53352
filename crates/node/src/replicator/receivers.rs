//! Builds each receiver's batches from the changes, and tells what it has acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::wire::message::{Batch, Receipt};
use kv_store::record::{Body, KeyBuf, KeyState};
use tokio::time::Instant;

use super::backlog::{Backlog, Change};
use super::flow::{Flow, Load, Sent};
use super::schedule::{Changes, Part, Waiting};
use super::scope::{Rules, Scope, Wanted};
use super::{Replicator, ReplicatorState, weight};

/// Most bytes of keys and values in a batch or page (a single larger value travels alone).
pub const BATCH_BYTES_MAX: usize = 256 * 1024;

/// How long a peer is skipped as a replica after it had no memory for a value.
const NO_ROOM_FOR: Duration = Duration::from_secs(10);

/// Passes over the store that may yield the request ids of a copy: the pass that sent the copy, and the next.
const PASSES_WITH_IDS: u8 = 2;

/// A peer that receives this host's batches.
#[derive(Default)]
pub(super) struct Receiver {
    pub node_id: String,
    pub unacked: VecDeque<Sent>,
    /// Batches that wait for its next scheduled tick.
    pub waiting: Waiting,
    /// Receipts that wait, too. They leave before the next batch.
    pub receipts: Vec<Receipt>,
    pub flow: Flow,
    /// The changed keys that no batch on its way has.
    pub backlog: Backlog,
    /// When it last refused a batch, or a key of its backlog could not be read.
    pub stalled_at: Option<Instant>,
    /// Its last acknowledgement said that it has to pull earlier batches.
    pub is_pulling: bool,
    /// It was sent all of its batches after this position, and had room for them.
    pub complete_since: u64,
    /// Position of the last batch that it has acknowledged without vouching.
    pub unvouched: u64,
    /// Position of the last batch that was sent or queued for it, and the time of the last send.
    pub last: u64,
    pub sent_at: Option<Instant>,
    /// The copies that it has asked for. All, until it has asked.
    pub wants: Wanted,
    pub has_asked: bool,
    /// Its batches after this position were built for `wants`.
    pub wants_since: u64,
    /// It gets applied request ids for this many more passes.
    ids_for: u8,
    /// It has finished a pull or missed some request ids, and needs the recent ones.
    pub owed_applied_ids: bool,
    /// Until then it is skipped as a replica of large values.
    no_room_until: Option<Instant>,
}

impl Receiver {
    /// Whether the keys of `slot` belong to its part of every batch after position `begun`.
    pub fn gets_slot(&self, slot: u16, begun: u64) -> bool {
        self.wants_since <= begun && self.wants.contains(slot)
    }

    /// Whether it gets the bytes of `copy`. See [`Replicator::keepers`].
    pub fn gets_bytes(&self, copy: &KeyState, keepers: Option<&[&str]>) -> bool {
        self.wants != Wanted::All
            || keepers.is_none_or(|keepers| keepers.contains(&self.node_id.as_str()))
            || copy.state.is_diverged_set()
    }

    /// Whether it gets the states of `key`.
    pub fn gets_key(&self, key: &KeyBuf) -> bool {
        // The first test saves the hash of the key.
        self.wants == Wanted::All || self.wants.contains(key.slot())
    }

    /// This receiver's part of `all`. `keepers` has those of each copy, if any is large. The copies for which its window
    /// has no room go to its backlog.
    fn part_of(
        &mut self,
        rules: &Rules,
        all: &Arc<Changes>,
        keepers: &[Option<Vec<&str>>],
        position: u64,
    ) -> Arc<Changes> {
        if all.copies.iter().any(|copy| self.gets_key(&copy.key)) {
            self.ids_for = PASSES_WITH_IDS;
        }
        let takes_small = self.has_room(Load::Small);
        let takes_large = self.has_room(Load::Bulk);
        if takes_small && !all.has_large && self.wants == Wanted::All {
            return all.clone();
        }
        let mut part = Vec::new();
        for (at, copy) in all.copies.iter().enumerate() {
            if !self.gets_key(&copy.key) {
                continue;
            }
            let gets_bytes = self.gets_bytes(copy, keepers.get(at).and_then(Option::as_deref));
            let copy = if gets_bytes { copy.clone() } else { as_placeholder(copy) };
            if takes_large || takes_small && !rules.has_large_bytes(&copy) {
                part.push(copy);
            } else {
                self.defer(Change::of(&copy, position), Instant::now());
            }
        }
        Changes::of(rules, part)
    }
}

/// The hosts among which large values are shared out, at one moment.
pub(super) struct Audience {
    pub view: Arc<View>,
    pub scope: Arc<Scope>,
    pub no_room: BTreeSet<String>,
}

/// A copy without the bytes.
pub(super) fn as_placeholder(copy: &KeyState) -> KeyState {
    let mut copy = copy.clone();
    if let Some(len) = copy.state.byte_len() {
        copy.state.body = Body::Placeholder { len };
    }
    copy
}

/// Takes the first copies that fit in one request, and at most `count_max`. `copies` must not be empty.
pub fn take_chunk(copies: &mut Vec<KeyState>, count_max: usize) -> Vec<KeyState> {
    let mut bytes = 0;
    let fitting = copies.iter().take(count_max).take_while(|copy| {
        bytes += weight(copy);
        bytes <= BATCH_BYTES_MAX
    });
    let rest = copies.split_off(fitting.count().max(1));
    std::mem::replace(copies, rest)
}

impl ReplicatorState {
    /// Finds or creates the receiver for `node_id`. A new one has none of the batches so far.
    pub(super) fn receiver(&mut self, node_id: &str) -> &mut Receiver {
        self.receivers.entry(node_id.to_string()).or_insert_with(|| Receiver {
            node_id: node_id.to_string(),
            complete_since: self.position,
            last: self.position,
            ..Receiver::default()
        })
    }

    /// Peers that are skipped as replicas for lack of memory.
    pub(super) fn without_room(&self) -> BTreeSet<String> {
        let now = Instant::now();
        let full = self.receivers.values().filter(|receiver| Some(now) < receiver.no_room_until);
        full.map(|receiver| receiver.node_id.clone()).collect()
    }
}

impl Replicator {
    pub(super) fn send(self: &Arc<Self>, mut copies: Vec<KeyState>, applied: Vec<(u64, u64)>) {
        // An owner that lacks a value's bytes sends no state of it, so that other hosts keep their bytes.
        copies.retain(|copy| !copy.state.is_placeholder());
        if copies.is_empty() && !applied.is_empty() {
            self.send_batch(Vec::new(), applied[..].into());
        }
        while !copies.is_empty() {
            let batch = take_chunk(&mut copies, usize::MAX);
            // The ids go with the last batch: never before a state that shows their effect.
            let ids = if copies.is_empty() { applied[..].into() } else { Arc::default() };
            self.send_batch(batch, ids);
        }
    }

    pub(super) fn audience(&self, inner: &ReplicatorState) -> Audience {
        Audience { view: self.peers.view(), scope: inner.scope.clone(), no_room: inner.without_room() }
    }

    /// The members that get the bytes of a large value. `None`: `copy` is small.
    pub(super) fn keepers<'a>(&self, audience: &'a Audience, copy: &KeyState) -> Option<Vec<&'a str>> {
        let Audience { view, scope, no_room } = audience;
        let len = copy.state.byte_len().filter(|len| self.rules.is_large(Some(*len)))?;
        let key = copy.key.as_key();
        // Without replicas, only this host's snapshot would have the value, and the next start need not wait for that.
        if len > self.spare_copy_max(scope, key) && scope.does_any_stay() {
            return Some(scope.replicas(key.slot(), &scope.me, no_room));
        }
        let with_room = view.without_clients().filter(|it| !no_room.contains(&it.info.node_id));
        Some(with_room.map(|member| member.info.node_id.as_str()).collect())
    }

    fn send_batch(self: &Arc<Self>, copies: Vec<KeyState>, applied: Arc<[(u64, u64)]>) {
        let mut inner = self.inner.lock();
        let position = inner.position + 1;
        let audience = self.audience(&inner);
        let all = Changes::of(&self.rules, copies);
        let mut keepers = Vec::new();
        if all.has_large {
            keepers.extend(all.copies.iter().map(|copy| self.keepers(&audience, copy)));
        }
        for member in audience.view.others() {
            let receiver = inner.receiver(&member.info.node_id);
            if !receiver.has_asked && !audience.scope.copies_all() {
                receiver.lose_track();
            }
            if receiver.flow == Flow::Lost {
                continue;
            }
            let changes = receiver.part_of(&self.rules, &all, &keepers, position);
            let needs_ids = !applied.is_empty() && (receiver.wants == Wanted::All || receiver.ids_for > 0);
            receiver.ids_for = receiver.ids_for.saturating_sub(u8::from(!applied.is_empty()));
            // The states that show their effect may be in the backlog.
            let gets_ids = needs_ids && receiver.is_current();
            receiver.owed_applied_ids |= needs_ids && !gets_ids;
            if gets_ids || !changes.copies.is_empty() {
                let applied = if gets_ids { applied.clone() } else { Arc::default() };
                self.schedule(receiver, Part { position, changes, applied });
            }
        }
        inner.position = position;
    }

    /// Handles the copies for which `node_id` had no memory. The `large` ones are sent again, to the next member.
    pub(super) fn refused(&self, node_id: &str, full: &[u32], large: &BTreeMap<u32, KeyBuf>) {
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
        let connected = inner.receivers.values().filter(|it| it.is_open() || !it.unacked.is_empty());
        let oldest = connected.filter_map(Receiver::lags_since).min();
        let lag_ms = oldest.map_or(0, |at| at.elapsed().as_millis() as u64);
        self.peers.table().replication_lag_ms.store(lag_ms, Ordering::Relaxed);
    }

    /// Whether `node_id` has acknowledged all changes and applied request ids, including the ids that follow a pull.
    pub fn has_acked_all(&self, node_id: &str) -> bool {
        let inner = self.inner.lock();
        let all = |receiver: &Receiver| receiver.is_idle() && !receiver.owed_applied_ids;
        // If a paused process holds a shard, the request ids in that shard are not drained.
        inner.all_drained && inner.receivers.get(node_id).is_some_and(all)
    }

    /// Like [`Self::has_acked_all`], and `node_id` has pulled the batches that it missed. If not, asks it again.
    pub fn has_received_all(self: &Arc<Self>, node_id: &str) -> bool {
        if !self.has_acked_all(node_id) {
            return false;
        }
        let mut inner = self.inner.lock();
        let position = inner.position;
        let Some(receiver) = inner.receivers.get_mut(node_id).filter(|it| it.is_pulling) else { return true };
        let batch = Batch { position, after: receiver.last, copies: Vec::new(), applied: Vec::new() };
        self.post(receiver, batch, Vec::new());
        false
    }

    /// Sends all changes and waits until `node_id` has acknowledged them. The peer reports having everything up to
    /// `synced_to`. Returns `false` on timeout, if some changes could not be sent, or if the peer lacks batches after
    /// `synced_to`.
    pub async fn flush_to(self: &Arc<Self>, node_id: &str, synced_to: u64, timeout: Duration) -> bool {
        let all = self.drain_all().await;
        self.post_waiting_of(|receiver| receiver.node_id == node_id);
        let end = self.position();
        let can_follow = |receiver: &&Receiver| receiver.is_open() && synced_to >= receiver.complete_since;
        // A peer that cannot follow has to catch up first.
        let has_acked =
            self.await_acks(|| Some(self.inner.lock().receivers.get(node_id).filter(can_follow)?.has_acked(None, end)));
        tokio::time::timeout(timeout, has_acked).await == Ok(true) && all
    }

    /// Waits until `has_all` says `true` after an acknowledgement. Returns `false` as soon as it says `None`.
    pub(super) async fn await_acks(&self, has_all: impl Fn() -> Option<bool>) -> bool {
        loop {
            let acked = self.acked.notified();
            match has_all() {
                Some(false) => acked.await,
                answer => return answer.is_some(),
            }
        }
    }
}
