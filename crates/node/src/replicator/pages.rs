//! Serves pulls and fetches, and decides which bytes of other owners' keys this host keeps.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_net::cluster::Phase;
use kv_net::wire::message::{Keeps, Response, SlotRange, Wants};
use kv_store::error::Refusal;
use kv_store::record::{Body, Key, KeyBuf, KeyState};
use kv_store::segment::position::WakeState;
use kv_store::store::note_gap;

use super::receivers::{Audience, BATCH_BYTES_MAX};
use super::scope::{Scope, Wanted};
use super::{DROPPED_RETRY, Replicator, ReplicatorState, weight};
use crate::gap::last_lease;
use crate::slots::SlotSet;

/// Longest session that every member keeps, in bytes.
const SPARE_SESSION_MAX: u32 = 64 * 1024;

/// Copies, and the cursor of the next page.
pub(super) type Page = (Vec<KeyState>, Option<u64>);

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
        let wants_all = self.wanted_by(node_id) == Wanted::All;
        let asked = SlotSet::of(slots);
        // The peer would mistake the keys of a slot that has moved for keys that have ended.
        if owned && (is_repair || wants_all) && !asked.is_subset(&self.peers.held()) {
            return Response::Error("slots are changing their owner".into());
        }
        // A node that collects copies fetches the missing bytes later, from one host.
        let needs_bytes = self.needs_bytes(node_id);
        let needs_bytes = |key: Key<'_>, len: u32| owned && needs_bytes(key, len);
        let whole_max = |key: Key<'_>| {
            let slot = key.slot();
            let is_asked = slots.is_empty() || asked.contains(slot);
            let is_served = !owned || self.peers.table().holds(slot);
            (is_asked && is_served).then_some(self.rules.small_value_max)
        };
        // A client would walk all its copies for each member.
        let owns_none = owned && cursor == 0 && !self.peers.holds_any();
        let page = if owns_none {
            Ok((Vec::new(), None))
        } else {
            self.store.scan_with(cursor, BATCH_BYTES_MAX, &whole_max, &needs_bytes)
        };
        self.answer_with_page(node_id, page)
    }

    /// The answer to a pull by `node_id`. The applied request ids follow the last page.
    pub(super) fn answer_with_page(&self, node_id: &str, page: Result<Page, Refusal>) -> Response {
        if let Ok((_, None)) = page
            && let Some(receiver) = self.inner.lock().receivers.get_mut(node_id)
        {
            receiver.owed_applied_ids = true;
        }
        page.map_or_else(Response::from, |(copies, next)| Response::Page { copies, next })
    }

    /// The copies that `node_id` has asked for.
    pub(super) fn wanted_by(&self, node_id: &str) -> Wanted {
        self.inner.lock().receivers.get(node_id).map(|receiver| receiver.wants.clone()).unwrap_or_default()
    }

    /// Tells by its key and length whether a pull by `node_id` gets the bytes of this owner's large value.
    pub(super) fn needs_bytes(&self, node_id: &str) -> impl Fn(Key<'_>, u32) -> bool + Sync {
        let Audience { view, scope, no_room } = self.audience(&self.inner.lock());
        let whole = self.wanted_by(node_id) != Wanted::All;
        let takes_spares = view.member(node_id).is_some_and(|it| !it.info.client) && !no_room.contains(node_id);
        move |key, len| {
            let is_replica = || scope.replicas(key.slot(), &scope.me, &no_room).contains(&node_id);
            whole || is_replica() || takes_spares && len <= self.spare_copy_max(&scope, key)
        }
    }

    /// Makes all later batches for `node_id` have these copies.
    pub(super) fn take_wants(&self, node_id: &str, wants: &Wants) {
        if self.peers.view().has(node_id) {
            let mut inner = self.inner.lock();
            let position = inner.position;
            let receiver = inner.receiver(node_id);
            let wants = Wanted::from_wire(wants);
            if receiver.wants != wants {
                receiver.wants = wants;
                receiver.wants_since = position;
            }
            receiver.has_asked = true;
            // A commit may wait for this peer to ask for its slot.
            self.acked.notify_waiters();
        }
    }

    /// Returns this host's whole states of `keys`, as many as fit in a page. With `older`, a placeholder is answered
    /// with the value that it replaced here. Errors: Busy, Damaged.
    pub fn fetch(&self, keys: &[KeyBuf], older: bool) -> Result<Response, Refusal> {
        self.post_all_receipts();
        let mut copies = Vec::new();
        let mut bytes = 0;
        for (looked_at, key) in keys.iter().enumerate() {
            if bytes >= BATCH_BYTES_MAX {
                return Ok(Response::Page { copies, next: Some(looked_at as u64) });
            }
            let Some(state) = self.store.state(key.as_key())? else { continue };
            let copy = KeyState { key: key.clone(), state };
            let given = match copy.state.body {
                Body::Placeholder { .. } if older => self.store.replaced(key.as_key())?,
                Body::Placeholder { .. } => None,
                _ if older => Some(copy),
                _ => self.to_give(copy),
            };
            if let Some(copy) = given {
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
            note_gap(&mut copy.state, last_lease(self.store.annex()));
        }
        Some(copy)
    }

    /// The size in bytes up to which members other than the replicas get a large value whole. A partitioned member must
    /// still open sessions. These spare copies stop when memory is half full, so that they do not displace values.
    pub(super) fn spare_copy_max(&self, scope: &Scope, key: Key<'_>) -> u32 {
        let has_spares = key.is_session() && scope.has_spare_copies();
        if has_spares && self.store.is_half_empty() { SPARE_SESSION_MAX } else { 0 }
    }

    /// How much a host keeps of a value of `len` bytes, if it has asked for the `wanted` copies.
    fn kept(
        &self,
        scope: &Scope,
        wanted: &Wanted,
        key: Key<'_>,
        len: Option<u32>,
        is_replica: impl Fn() -> bool,
    ) -> Keeps {
        let is_for_replicas = || self.rules.is_large(len) && len > Some(self.spare_copy_max(scope, key));
        match wanted {
            Wanted::Slots(set) if !set.contains(key.slot()) => Keeps::Nothing,
            Wanted::All if is_for_replicas() && !is_replica() => Keeps::Placeholder,
            _ => Keeps::Whole,
        }
    }

    /// How much this host keeps of another owner's value of `len` bytes (`None`: a counter or a tombstone).
    pub fn keeps(&self, key: Key<'_>, len: Option<u32>) -> Keeps {
        let ReplicatorState { scope, wanted, .. } = &*self.inner.lock();
        let is_replica = || scope.keeps(key.slot(), &self.peers.owner_of(key.slot()).unwrap_or_default());
        self.kept(scope, wanted, key, len, is_replica)
    }

    /// How much `node_id` keeps of this owner's value of `len` bytes (`None`: a counter or a tombstone).
    pub fn kept_by(&self, node_id: &str, key: Key<'_>, len: Option<u32>) -> Keeps {
        let ReplicatorState { scope, receivers, .. } = &*self.inner.lock();
        let wanted = match receivers.get(node_id) {
            Some(receiver) if receiver.has_asked => &receiver.wants,
            _ if scope.copies_all() => &Wanted::All,
            _ => return Keeps::Nothing,
        };
        self.kept(scope, wanted, key, len, || scope.is_replica(node_id, key.slot(), &scope.me))
    }

    /// The other members that may have the bytes of `slot`'s values, replicas first. At most `count_max`.
    pub fn likely_holders(&self, slot: u16, count_max: usize) -> Vec<String> {
        let view = self.peers.view();
        let scope = self.scope();
        let owner = self.peers.owner_of(slot).unwrap_or_default();
        let replicas = scope.replicas(slot, &owner, &BTreeSet::new());
        let members = view.other_members().map(|member| member.info.node_id.as_str());
        let all = replicas.iter().copied().chain(members.filter(|node_id| !replicas.contains(node_id)));
        all.filter(|node_id| *node_id != scope.me).take(count_max).map(str::to_owned).collect()
    }

    /// Publishes whether this host has every key of the cluster, so that a local miss means that the key does not
    /// exist. Also pulls evicted copies again, every `DROPPED_RETRY`.
    pub fn publish_complete(self: &Arc<Self>) {
        let table = self.peers.table();
        let view = self.peers.view();
        let dropped = table.copies_dropped();
        let mut inner = self.inner.lock();
        let mut complete = view.joined && inner.wanted == Wanted::All;
        for member in view.other_members().filter(|member| member.phase != Phase::Joining) {
            let Some(sender) = inner.sender(&member.info.node_id, member.info.generation) else {
                complete = false;
                continue;
            };
            complete &= sender.have == Some(Wanted::All) && sender.dropped == dropped;
            complete &= !sender.is_ahead();
            if sender.dropped != dropped && sender.pulled_at.is_some_and(|at| at.elapsed() >= DROPPED_RETRY) {
                self.keep_pulling(&member.info.node_id, sender);
            }
        }
        table.set_complete(complete && self.has_regained_all(&mut inner.regained), dropped);
    }
}
