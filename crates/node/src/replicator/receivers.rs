//! Builds each receiver's batches from the changes, and tells what it has acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::wire::message::{Batch, Receipt};
use kv_store::record::{Body, KeyBuf, KeyState};
use kv_store::store::Shortage;
use tokio::time::Instant;

use super::backlog::{Backlog, Change};
use super::flow::{Flow, Load, Sent};
use super::schedule::{Changes, Part, Waiting};
use super::scope::{Scope, Wanted};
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
    /// The copies that it has asked for; `None`: it has not asked yet.
    pub wants: Option<Wanted>,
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

    /// Whether it gets the bytes of `copy`. See [`Replicator::keepers`].
    pub fn gets_bytes(&self, node_id: &str, copy: &KeyState, keepers: Option<&[&str]>) -> bool {
        matches!(self.wants, Some(Wanted::Slots(_)))
            || keepers.is_none_or(|keepers| keepers.contains(&node_id))
            || copy.state.is_diverged_set()
    }

    /// Whether it gets the states of `key`.
    pub fn gets_key(&self, key: &KeyBuf) -> bool {
        match &self.wants {
            Some(Wanted::Slots(set)) => set.contains(key.slot()),
            Some(Wanted::All) | None => true,
        }
    }

    /// This receiver's part of `all`. `keepers` has those of each copy, if any is large. The copies for which its window
    /// has no room go to its backlog.
    fn part_of(
        &mut self,
        node_id: &str,
        scope: &Scope,
        all: &Arc<Changes>,
        keepers: &[Option<Vec<&str>>],
        position: u64,
    ) -> Arc<Changes> {
        if all.copies.iter().any(|copy| self.gets_key(&copy.key)) {
            self.ids_for = PASSES_WITH_IDS;
        }
        let (takes_small, takes_large) = (self.has_room(Load::Small), self.has_room(Load::Bulk));
        if takes_small && !all.has_large && self.gets_all_keys() {
            return all.clone();
        }
        let mut part = Vec::new();
        for (at, copy) in all.copies.iter().enumerate() {
            if !self.gets_key(&copy.key) {
                continue;
            }
            let gets_bytes = self.gets_bytes(node_id, copy, keepers.get(at).and_then(Option::as_deref));
            let copy = if gets_bytes { copy.clone() } else { as_placeholder(copy) };
            if takes_large || takes_small && !is_large(scope, &copy) {
                part.push(copy);
            } else {
                self.defer(Change::of(&copy, position), Instant::now());
            }
        }
        Changes::of(scope, part)
    }

    fn gets_all_keys(&self) -> bool {
        matches!(self.wants, None | Some(Wanted::All))
    }
}

/// The hosts among which large values are shared out, at one moment.
pub(super) struct Audience {
    view: Arc<View>,
    pub scope: Arc<Scope>,
    no_room: BTreeSet<String>,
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
        copies.retain(|copy| !copy.state.is_placeholder());
        if copies.is_empty() && !applied.is_empty() {
            self.send_batch(Vec::new(), applied[..].into());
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
        let len = copy.state.byte_len().filter(|len| scope.is_large(*len as usize))?;
        let key = copy.key.as_key();
        // Without replicas, only this host's snapshot would have the value, and the next start need not wait for that.
        if len > self.spare_copy_max(key) && scope.does_any_stay() {
            return Some(scope.replicas(key.slot(), &view.me().info.node_id, no_room));
        }
        let with_room = view.members.iter().filter(|it| !it.info.client && !no_room.contains(&it.info.node_id));
        Some(with_room.map(|member| member.info.node_id.as_str()).collect())
    }

    fn send_batch(self: &Arc<Self>, copies: Vec<KeyState>, applied: Arc<[(u64, u64)]>) {
        let mut inner = self.inner.lock();
        inner.position += 1;
        let position = inner.position;
        let audience = self.audience(&inner);
        let Audience { view, scope, .. } = &audience;
        let all = Changes::of(scope, copies);
        let mut keepers = Vec::new();
        if all.has_large {
            keepers.extend(all.copies.iter().map(|copy| self.keepers(&audience, copy)));
        }
        for member in view.others() {
            let node_id = &member.info.node_id;
            let receiver = inner.receiver(node_id, position - 1);
            if receiver.wants.is_none() && !scope.copies_all() {
                receiver.lose_track();
            }
            if receiver.flow == Flow::Lost {
                continue;
            }
            let changes = receiver.part_of(node_id, scope, &all, &keepers, position);
            let needs_ids = !applied.is_empty() && (receiver.gets_all_keys() || receiver.ids_for > 0);
            receiver.ids_for = receiver.ids_for.saturating_sub(u8::from(!applied.is_empty()));
            // The states that show their effect may be in the backlog.
            let gets_ids = needs_ids && receiver.is_current();
            receiver.owed_applied_ids |= needs_ids && !gets_ids;
            if gets_ids || !changes.copies.is_empty() {
                let applied = if gets_ids { applied.clone() } else { Arc::default() };
                self.schedule(scope, receiver, node_id, Part { position, changes, applied });
            }
        }
    }

    /// Notes a peer's request to evict. Several peers may ask for the same batch, and one eviction serves them all.
    pub(super) fn owe(&self, shortage: Option<Shortage>) {
        let mut inner = self.inner.lock();
        inner.owed = inner.owed.into_iter().chain(shortage).max_by_key(|shortage| shortage.bytes);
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
        let (position, scope) = (inner.position, inner.scope.clone());
        let Some(receiver) = inner.receivers.get_mut(node_id).filter(|it| it.is_pulling) else { return true };
        let batch = Batch { position, after: receiver.last, copies: Vec::new(), applied: Vec::new() };
        self.post(&scope, receiver, node_id, batch, Vec::new());
        false
    }

    /// Sends all changes and waits until `node_id` has acknowledged them. The peer reports having everything up to
    /// `synced_to`. Returns `false` on timeout, if some changes could not be sent, or if the peer lacks batches after
    /// `synced_to`.
    pub async fn flush_to(self: &Arc<Self>, node_id: &str, synced_to: u64, timeout: Duration) -> bool {
        let all = self.drain_all().await;
        {
            let mut inner = self.inner.lock();
            let scope = inner.scope.clone();
            if let Some(receiver) = inner.receivers.get_mut(node_id) {
                self.post_waiting(&scope, receiver, node_id);
            }
        }
        let end = self.position();
        let deadline = Instant::now() + timeout;
        let done = async {
            loop {
                let acked = self.acked.notified();
                let state = {
                    let inner = self.inner.lock();
                    inner.receivers.get(node_id).map(|receiver| {
                        (!receiver.is_open() || synced_to < receiver.complete_since, receiver.has_acked(None, end))
                    })
                };
                match state {
                    Some((false, true)) => return true,
                    // The peer has to catch up first.
                    Some((true, _)) | None => return false,
                    Some(_) => acked.await,
                }
            }
        };
        tokio::time::timeout_at(deadline, done).await.unwrap_or(false) && all
    }
}
