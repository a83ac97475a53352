//! Sends and receives announcements of slot ownership, and resolves conflicts between two owners of a slot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::record::Term;
use kv_store::segment::table::{Owner, SLOTS};
use tokio::time::Instant;

use super::{IDLE_SCAN_EVERY, Ownership};
use crate::replicator::{ranges_of, slots_of};

/// Timeout of an announcement.
pub(super) const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// Time between two reminders to a node that should claim slots from this one.
const REMIND_EVERY: Duration = Duration::from_millis(200);

/// If a slot is out of place for this long, this node asks the intended owner. A takeover takes less time.
const MISPLACED_MAX: Duration = Duration::from_millis(1_500);

impl Ownership {
    pub(super) fn announcement(&self, slots: Vec<SlotRange>, term: Term) -> Request {
        let provisional = slots.iter().flat_map(slots_of).any(|slot| self.provisional().contains(slot));
        Request::Announce { slots, term, provisional }
    }

    /// Announces to `node_id` that this node owns `ranges` in `term`. After a failure, all slots are announced later.
    pub(super) fn announce(self: &Arc<Self>, node_id: &str, ranges: &[SlotRange], term: Term) {
        let request = self.announcement(ranges.to_vec(), term);
        let (ownership, node_id) = (self.clone(), node_id.to_string());
        tokio::spawn(async move {
            let told = ownership.peers.ask(&node_id, request, ANNOUNCE_TIMEOUT).await;
            match told {
                Ok(Response::Announced { contested }) => ownership.contest(&contested),
                _ => drop(ownership.inner.lock().unannounced.insert(node_id)),
            }
        });
    }

    /// Announces a takeover before this node writes in its term. Returns whether a quorum has accepted the term. Then
    /// every later owner hears of it, and takes a higher one. Only the nodes that have `agreed` to the claim can tell
    /// whether a rival has come first.
    pub(super) async fn announce_to_quorum(
        &self,
        view: &View,
        agreed: &[String],
        ranges: &[SlotRange],
        term: Term,
    ) -> bool {
        let mut asked = tokio::task::JoinSet::new();
        for member in view.members.iter().filter(|member| agreed.contains(&member.info.node_id) && !member.info.client)
        {
            let (peers, node_id) = (self.peers.clone(), member.info.node_id.clone());
            let request = Request::Announce { slots: ranges.to_vec(), term, provisional: false };
            asked.spawn(async move { (peers.ask(&node_id, request, ANNOUNCE_TIMEOUT).await, node_id) });
        }
        let mut accepted = BTreeSet::new();
        while !view.voters.is_quorum(|node_id| view.is_me(node_id) || accepted.contains(node_id)) {
            match asked.join_next().await {
                Some(Ok((Ok(Response::Announced { contested }), node_id))) if contested.is_empty() => {
                    // A node that has restarted has forgotten the claim.
                    let generation = |view: &View| view.member(&node_id).map(|member| member.info.generation);
                    if generation(view) == generation(&self.peers.view()) {
                        accepted.insert(node_id);
                    }
                }
                Some(_) => {}
                None => return false,
            }
        }
        true
    }

    /// Announces all slots of this node to `node_id`, which may have missed announcements while it was disconnected.
    pub fn link_up(self: &Arc<Self>, node_id: &str) {
        self.name_unwitnessed(node_id, 0..SLOTS as u16);
        for (term, slots) in self.by_term((0..SLOTS as u16).filter(|slot| self.peers.table().owns(*slot))) {
            self.announce(node_id, &ranges_of(&slots), term);
        }
    }

    /// Like [`Self::link_up`], at most once in [`REMIND_EVERY`]. Without the limit, two owners of a slot would answer
    /// each other for ever, each time with one announcement for each term.
    fn announce_throttled(self: &Arc<Self>, node_id: &str) {
        {
            let mut inner = self.inner.lock();
            if inner.announced_at.get(node_id).is_some_and(|at| at.elapsed() < REMIND_EVERY) {
                return;
            }
            inner.announced_at.insert(node_id.to_string(), Instant::now());
        }
        self.link_up(node_id);
    }

    pub(super) fn by_term(&self, slots: impl Iterator<Item = u16>) -> BTreeMap<Term, Vec<u16>> {
        let table = self.peers.table();
        let mut by_term: BTreeMap<Term, Vec<u16>> = BTreeMap::new();
        slots.for_each(|slot| by_term.entry(table.term(slot)).or_default().push(slot));
        by_term
    }

    /// Records that a peer contests slots of this node. If this node should own them, it claims them again.
    pub(super) fn contest(&self, ranges: &[SlotRange]) {
        if ranges.is_empty() {
            return;
        }
        let mut inner = self.inner.lock();
        inner.contested.extend(ranges.iter().flat_map(slots_of).filter(|slot| self.peers.table().holds(*slot)));
        inner.stale = true;
    }

    /// Claims all slots of this node again, which merges every member's copies of them.
    pub fn claim_again(&self) {
        self.contest(&[SlotRange { first: 0, count: SLOTS as u16 }]);
    }

    /// Announces all slots to the connected nodes that missed an announcement.
    pub fn retry_announcements(self: &Arc<Self>) {
        let reachable: BTreeSet<String> = {
            let mut inner = self.inner.lock();
            let unannounced = std::mem::take(&mut inner.unannounced);
            let (reachable, later) = unannounced.into_iter().partition(|node_id| self.peers.is_up(node_id));
            inner.unannounced = later;
            reachable
        };
        reachable.iter().for_each(|node_id| self.link_up(node_id));
    }

    /// Reminds the intended owners of slots that are not in place.
    ///
    /// - If this node owns the slot, it announces that. The intended owner may believe that it is the only owner.
    /// - If the slot stays outranked or with another owner, this node asks the intended owner for an announcement. That
    ///   member may never have heard of the other owner, which may have died or forgotten its term.
    pub(super) fn remind(self: &Arc<Self>) {
        let table = self.peers.table();
        let mut by_node: BTreeMap<(String, Term), Vec<u16>> = BTreeMap::new();
        let mut silent: BTreeSet<String> = BTreeSet::new();
        {
            let mut inner = self.inner.lock();
            let every = if inner.in_place { IDLE_SCAN_EVERY } else { REMIND_EVERY };
            if inner.reminded.elapsed() < every {
                return;
            }
            inner.reminded = Instant::now();
            let outranked = self.peers.outranked_slots();
            let indexes: Vec<Option<u16>> = inner.eligible.iter().map(|node_id| self.peers.index_of(node_id)).collect();
            for slot in (0..SLOTS as u16).filter(|slot| !Self::should_own(&inner, *slot)) {
                let Some(at) = inner.placement.as_ref().and_then(|placement| placement.owner(slot)) else { continue };
                let wanted = &inner.eligible[usize::from(at)];
                let in_place = indexes[usize::from(at)].is_some_and(|index| table.owner(slot) == Owner::Member(index));
                if table.owns(slot) {
                    by_node.entry((wanted.clone(), table.term(slot))).or_default().push(slot);
                } else if (!in_place || outranked.contains(&slot)) && !silent.contains(wanted) {
                    silent.insert(wanted.clone());
                }
            }
            inner.in_place = by_node.is_empty() && silent.is_empty();
            let since = *inner.misplaced_since.get_or_insert_with(Instant::now);
            if silent.is_empty() {
                inner.misplaced_since = None;
            } else if since.elapsed() < MISPLACED_MAX {
                silent.clear();
            } else {
                inner.misplaced_since = Some(Instant::now());
            }
        }
        for ((node_id, term), slots) in by_node {
            self.announce(&node_id, &ranges_of(&slots), term);
        }
        silent.iter().for_each(|node_id| self.announce(node_id, &[], Term::NONE));
    }

    /// Serves the announcement that `peer` owns `ranges` in `term`. Empty `ranges` ask this node to announce its slots.
    pub fn take_announcement(
        self: &Arc<Self>,
        peer: &Peer,
        ranges: &[SlotRange],
        term: Term,
        provisional: bool,
    ) -> Response {
        let Some(index) = self.peers.index_of_generation(peer) else {
            return Response::Error("the sender is not in the view: retry later".to_string());
        };
        if ranges.is_empty() {
            self.announce_throttled(&peer.node_id);
        }
        let table = self.peers.table();
        let announced = ranges.iter().flat_map(slots_of).map(|slot| (slot, table.term(slot)));
        if self.peers.lease().agreed.end(&peer.node_id, term, announced) {
            // If the sender has its quorum all the same, it announces again.
            return Response::Error("another node has announced a slot since the claim".to_string());
        }
        let (mut superseded, mut contested, mut takes_over) = (Vec::new(), Vec::new(), false);
        let outranked = self.peers.outranked_slots();
        for slot in ranges.iter().flat_map(slots_of) {
            let (mine, before) = (table.holds(slot), table.owner(slot));
            if mine && Self::should_own(&self.inner.lock(), slot) {
                // Both nodes own it after a partition. This node is the intended owner, so it claims a higher term.
                self.inner.lock().contested.insert(slot);
                contested.push(slot);
            } else if self.peers.learn_owner(slot, index, term) {
                takes_over |= before != Owner::Member(index);
                if mine {
                    superseded.push(slot);
                }
            } else if table.owner(slot) != Owner::Member(index) || term < table.term(slot) || outranked.contains(&slot)
            {
                // Another owner, or the peer before a restart, had a higher term. Its copies would outrank new writes.
                contested.push(slot);
            }
            if table.ownership(slot) != (Owner::Member(index), term) {
                self.peers.lease().hidden.outrank(slot, index);
            } else if !provisional {
                self.peers.lease().hidden.settle(slot);
            }
        }
        if takes_over {
            self.store.segment().annex().allowances.grants[usize::from(index)].clear();
            self.peers.lease().lift_fences(&peer.node_id, self.peers.since_boot_ms());
        }
        if contested.iter().any(|slot| self.peers.table().owns(*slot)) {
            // The peer may not know that this node owns them.
            self.announce_throttled(&peer.node_id);
        }
        if !superseded.is_empty() {
            // This node did not know that it was replaced.
            tracing::warn!(peer = %peer.node_id, slots = superseded.len(), "another node took over slots of this node");
            self.handoff.take_slots(&superseded);
        }
        self.inner.lock().stale = true;
        self.peers.changed.notify_waiters();
        Response::Announced { contested: ranges_of(&contested) }
    }
}
