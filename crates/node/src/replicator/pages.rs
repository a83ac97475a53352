//! Serves pulls and fetches, and decides which bytes of other owners' keys this host keeps.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_net::cluster::Phase;
use kv_net::wire::message::{Keeps, Response, SlotRange, Wants};
use kv_store::error::Refusal;
use kv_store::record::{Body, Key, KeyBuf, KeyState, State};
use kv_store::segment::position::WakeState;
use kv_store::store::note_gap;

use super::receivers::BATCH_BYTES_MAX;
use super::scope::Wanted;
use super::{DROPPED_RETRY, Replicator, weight};
use crate::slots::SlotSet;

/// Longest session that every member keeps, in bytes.
const SPARE_SESSION_MAX: u32 = 64 * 1024;

impl Replicator {
    /// Serves one page of a pull by `node_id`: the entries in `slots` (empty: all slots). With `owned`, only entries
    /// that this host owns. `wants` applies to all later batches for the peer.
    pub fn page(
        self: &Arc<Self>,
        node_id: &str,
        cursor: u64,
        slots: &[SlotRange],
        owned: bool,
        wants: Option<Wants>,
    ) -> Response {
        self.post_all_receipts();
        if self.is_closed() {
            return Response::Error("this node may have missed deletes, and serves no copies".into());
        }
        if !owned && self.store.annex().position.wake() == WakeState::Merging {
            // Hinted handoff delivers the part of its snapshot that counts.
            return Response::Page { copies: Vec::new(), next: None };
        }
        // A pull says with its first page what it wants.
        let is_repair = cursor == 0 && wants.is_none();
        wants.inspect(|wants| self.take_wants(node_id, wants));
        let whole = self.wanted_by(node_id) != Wanted::All;
        // The peer would mistake the keys of a slot that has moved for keys that have ended.
        if owned && (is_repair || !whole) && !SlotSet::of(slots).is_subset(&self.peers.held()) {
            return Response::Error("slots are changing their owner".into());
        }
        let wanted = (!slots.is_empty()).then(|| SlotSet::of(slots));
        // A node that collects copies fetches the missing bytes later, from one host.
        let needs_bytes = self.needs_bytes(node_id);
        let needs_bytes = |key: Key<'_>, len: u32| owned && needs_bytes(key, len);
        let whole_max = |key: Key<'_>| {
            let slot = key.slot();
            let asked = wanted.as_ref().is_none_or(|wanted| wanted.contains(slot))
                && (!owned || self.peers.table().holds(slot));
            asked.then_some(self.rules.small_value_max)
        };
        // A client would walk all its copies for each member.
        let owns_none = owned && cursor == 0 && !self.peers.holds_any();
        let page = if owns_none {
            Ok((Vec::new(), None))
        } else {
            self.store.scan_with(cursor, BATCH_BYTES_MAX, &whole_max, &needs_bytes)
        };
        if let Ok((_, None)) = page {
            self.owe_applied_ids(node_id);
        }
        page.map_or_else(Response::from, |(copies, next)| Response::Page { copies, next })
    }

    /// The copies that `node_id` has asked for.
    pub(super) fn wanted_by(&self, node_id: &str) -> Wanted {
        self.inner.lock().receivers.get(node_id).and_then(|receiver| receiver.wants.clone()).unwrap_or(Wanted::All)
    }

    /// Tells whether a pull by `node_id` gets the bytes of this owner's large value, which has so many.
    pub(super) fn needs_bytes(&self, node_id: &str) -> impl Fn(Key<'_>, u32) -> bool + Sync {
        let (view, scope, no_room) = (self.peers.view(), self.scope(), self.inner.lock().without_room());
        let whole = self.wanted_by(node_id) != Wanted::All;
        let takes_spares = view.member(node_id).is_some_and(|it| !it.info.client) && !no_room.contains(node_id);
        move |key, len| {
            let me = &view.me().info.node_id;
            let is_replica = || scope.replicas(key.slot(), me, &no_room).contains(&node_id);
            whole || is_replica() || takes_spares && len <= self.spare_copy_max(key)
        }
    }

    /// Makes all later batches for `node_id` have these copies.
    pub(super) fn take_wants(&self, node_id: &str, wants: &Wants) {
        if self.peers.view().member(node_id).is_some() {
            let mut inner = self.inner.lock();
            let position = inner.position;
            inner.receiver(node_id, position).set_wants(Wanted::from_wire(wants), position);
            // A commit may wait for this peer to ask for its slot.
            self.acked.notify_waiters();
        }
    }

    /// Returns this host's whole states of `keys`, as many as fit in a page. With `older`, a placeholder is answered
    /// with the value that it replaced here. Errors: Busy, Damaged.
    pub fn fetch(&self, keys: &[KeyBuf], older: bool) -> Result<Response, Refusal> {
        self.post_all_receipts();
        let (mut copies, mut bytes) = (Vec::new(), 0);
        for (looked_at, key) in keys.iter().enumerate() {
            if bytes >= BATCH_BYTES_MAX {
                return Ok(Response::Page { copies, next: Some(looked_at as u64) });
            }
            let copy = match self.store.state(key.as_key())? {
                Some(State { body: Body::Placeholder { .. }, .. }) if older => self.store.replaced(key.as_key())?,
                Some(State { body: Body::Placeholder { .. }, .. }) | None => None,
                Some(state) => Some(KeyState { key: key.clone(), state }),
            };
            if let Some(copy) = copy.and_then(|copy| if older { Some(copy) } else { self.to_give(copy) }) {
                bytes += weight(&copy);
                copies.push(copy);
            }
        }
        Ok(Response::Page { copies, next: None })
    }

    /// `copy` as another host may fetch it. That host would keep a session. So before the verdict it gets only a diverged
    /// write, which says that the visitor may have logged out since.
    pub fn to_give(&self, mut copy: KeyState) -> Option<KeyState> {
        if self.is_closed() && copy.key.as_key().is_session() {
            copy.state.awaits_replay().then_some(())?;
            note_gap(&mut copy.state, self.store.annex().position.leased_at.get());
        }
        Some(copy)
    }

    /// The size in bytes up to which members other than the replicas get a large value whole. A partitioned member must
    /// still open sessions. These spare copies stop when memory is half full, so that they do not displace values.
    pub(super) fn spare_copy_max(&self, key: Key<'_>) -> u32 {
        let has_spares = key.is_session() && self.has_spare_copies.load(std::sync::atomic::Ordering::Relaxed);
        if has_spares && self.store.is_half_empty() { SPARE_SESSION_MAX } else { 0 }
    }

    /// How much this host keeps of another owner's value of `len` bytes (`None`: a counter).
    pub fn keeps(&self, key: Key<'_>, len: Option<usize>) -> Keeps {
        let slot = key.slot();
        let inner = self.inner.lock();
        match &inner.wanted {
            Wanted::Slots(set) if set.contains(slot) => Keeps::Whole,
            Wanted::Slots(_) => Keeps::Nothing,
            Wanted::All if len.is_none_or(|len| !inner.scope.is_large(len)) => Keeps::Whole,
            Wanted::All if len.is_some_and(|len| len <= self.spare_copy_max(key) as usize) => Keeps::Whole,
            Wanted::All => {
                let owner = self.peers.owner_of(slot).unwrap_or_default();
                if inner.scope.keeps(slot, &owner) { Keeps::Whole } else { Keeps::Placeholder }
            }
        }
    }

    /// How much `node_id` keeps of this owner's value of `len` bytes (`None`: a counter or a tombstone).
    pub fn kept_by(&self, node_id: &str, key: Key<'_>, len: Option<u32>) -> Keeps {
        let (slot, view, inner) = (key.slot(), self.peers.view(), self.inner.lock());
        match inner.receivers.get(node_id).and_then(|receiver| receiver.wants.as_ref()) {
            Some(Wanted::Slots(set)) if set.contains(slot) => Keeps::Whole,
            Some(Wanted::Slots(_)) => Keeps::Nothing,
            None if !inner.scope.copies_all() => Keeps::Nothing,
            _ if len.is_none_or(|len| !inner.scope.is_large(len as usize) || len <= self.spare_copy_max(key)) => {
                Keeps::Whole
            }
            _ if inner.scope.is_replica(node_id, slot, &view.me().info.node_id) => Keeps::Whole,
            _ => Keeps::Placeholder,
        }
    }

    /// The other members that may have the bytes of `slot`'s values, replicas first.
    pub fn likely_holders(&self, slot: u16) -> Vec<String> {
        let view = self.peers.view();
        let scope = self.inner.lock().scope.clone();
        let owner = self.peers.owner_of(slot).unwrap_or_default();
        let replicas = scope.replicas(slot, &owner, &BTreeSet::new());
        let mut all: Vec<String> = replicas.iter().copied().map(str::to_owned).collect();
        all.retain(|node_id| !view.is_me(node_id));
        let others = view.other_members();
        for member in others {
            if !replicas.contains(&member.info.node_id.as_str()) {
                all.push(member.info.node_id.clone());
            }
        }
        all
    }

    /// Publishes whether this host has every key of the cluster, so that a local miss means that the key does not
    /// exist. Also pulls evicted copies again, every `DROPPED_RETRY`.
    pub fn publish_complete(self: &Arc<Self>) {
        let table = self.peers.table();
        let (view, dropped) = (self.peers.view(), table.copies_dropped());
        let mut inner = self.inner.lock();
        let mut complete = view.joined && inner.wanted == Wanted::All;
        let owners = view.other_members();
        for member in owners.filter(|member| member.phase != Phase::Joining) {
            let sender = inner.senders.get_mut(&member.info.node_id).filter(|s| s.generation == member.info.generation);
            let Some(sender) = sender else {
                complete = false;
                continue;
            };
            complete &= sender.have == Some(Wanted::All) && sender.dropped == dropped;
            complete &= !sender.is_ahead();
            if sender.dropped != dropped && sender.pulled_at.elapsed() >= DROPPED_RETRY {
                self.keep_pulling(&member.info.node_id, sender);
            }
        }
        table.set_complete(complete && self.has_regained_all(&mut inner.regained), dropped);
    }
}
