//! Sends and receives announcements of slot ownership, and resolves conflicts between two owners of a slot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::dataplane::Peer;
use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::record::Term;
use kv_store::segment::table::Owner;
use tokio::time::Instant;

use super::{IDLE_SCAN_EVERY, Ownership};
use crate::slots::SlotSet;
use crate::task;

/// Timeout of an announcement.
pub(super) const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// Time between two reminders to a node that should claim slots from this one.
const REMIND_EVERY: Duration = Duration::from_millis(200);

/// If a slot is out of place for this long, this node asks the intended owner. A takeover takes less time.
const MISPLACED_MAX: Duration = Duration::from_millis(1_500);

impl Ownership {
    pub(super) fn announcement(&self, slots: &SlotSet, term: Term) -> Request {
        let provisional = self.provisional().overlaps(slots);
        Request::Announce { slots: slots.ranges(), term, provisional }
    }

    /// Announces to `node_id` that this node owns `slots` in `term`. After a failure, all slots are announced later.
    pub(super) fn announce(self: &Arc<Self>, node_id: &str, slots: &SlotSet, term: Term) {
        let request = self.announcement(slots, term);
        // The meeting may take a provisional takeover back.
        if matches!(request, Request::Announce { provisional: true, .. }) && self.peers.is_stale(node_id) {
            self.inner.lock().unannounced.insert(node_id.to_string());
            return;
        }
        let (ownership, node_id) = (self.clone(), node_id.to_string());
        task::spawn(async move {
            let told = ownership.peers.ask(&node_id, request, ANNOUNCE_TIMEOUT).await;
            match told {
                Ok(Response::Announced { contested }) => ownership.contest(&SlotSet::of(&contested)),
                _ => drop(ownership.inner.lock().unannounced.insert(node_id)),
            }
        });
    }

    /// Announces a takeover before this node writes in its term. Returns whether a quorum has accepted the term. Then
    /// every later owner hears of it, and takes a higher one. Only the nodes that have `agreed` to the claim can tell
    /// whether a rival has come first.
    pub(super) async fn announce_to_quorum(&self, view: &View, agreed: &[String], slots: &SlotSet, term: Term) -> bool {
        let mut asked = tokio::task::JoinSet::new();
        let request = Request::Announce { slots: slots.ranges(), term, provisional: false };
        for member in view.members.iter().filter(|member| agreed.contains(&member.info.node_id) && !member.info.client)
        {
            let (peers, node_id, request) = (self.peers.clone(), member.info.node_id.clone(), request.clone());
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
        self.name_unwitnessed(node_id, &SlotSet::all());
        for (term, slots) in self.peers.owners().by_term(&self.peers.owned()) {
            self.announce(node_id, &slots, term);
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

    /// Records that a peer contests slots of this node. If this node should own them, it claims them again.
    pub(super) fn contest(&self, slots: &SlotSet) {
        if slots.is_empty() {
            return;
        }
        let mut inner = self.inner.lock();
        inner.contested.add(&slots.and(&self.peers.held()));
        inner.stale = true;
    }

    /// Claims all slots of this node again, which merges every member's copies of them.
    pub fn claim_again(&self) {
        self.inner.lock().must_claim_again = true;
        self.contest(&SlotSet::all());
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
    pub fn remind(self: &Arc<Self>) {
        let mut by_node: BTreeMap<(String, Term), SlotSet> = BTreeMap::new();
        let mut silent: BTreeSet<String> = BTreeSet::new();
        {
            let mut inner = self.inner.lock();
            let every = if inner.in_place { IDLE_SCAN_EVERY } else { REMIND_EVERY };
            if inner.reminded.elapsed() < every {
                return;
            }
            inner.reminded = Instant::now();
            let outranked = self.peers.outranked_slots();
            let (owners, owned) = (self.peers.owners(), self.peers.owned());
            for (node_id, slots) in inner.intended().filter(|(_, slots)| !slots.overlaps(&inner.to_own)) {
                let to_claim = owners.by_term(&slots.and(&owned));
                by_node.extend(to_claim.into_iter().map(|(term, slots)| ((node_id.clone(), term), slots)));
                if !slots.minus(&owned).is_subset(&self.slots_of(&owners, node_id).minus(&outranked)) {
                    silent.insert(node_id.clone());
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
            self.announce(&node_id, &slots, term);
        }
        silent.iter().for_each(|node_id| self.announce(node_id, &SlotSet::new(), Term::NONE));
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
            return Response::not_in_view();
        };
        if ranges.is_empty() {
            self.announce_throttled(&peer.node_id);
        }
        let table = self.peers.table();
        let (slots, owners) = (SlotSet::of(ranges), self.peers.owners());
        if self.peers.lease().agreed.end(&peer.node_id, term, &slots, &owners) {
            // If the sender has its quorum all the same, it announces again.
            return Response::Error("another node has announced a slot since the claim".to_string());
        }
        let outranked = self.peers.outranked_slots();
        // Both nodes own these after a partition. This node is the intended owner, so it claims a higher term.
        let mut contested = slots.and(&self.peers.held()).and(&self.inner.lock().to_own);
        self.inner.lock().contested.add(&contested);
        // The slots in which the table has the peer as the owner in `term` afterwards.
        let mut accepted = slots.and(&owners.slots(|owner, known| (owner, known) == (Owner::Member(index), term)));
        let (mut superseded, mut takes_over) = (SlotSet::new(), false);
        for (before, known, slots) in owners.among(&slots.minus(&contested)) {
            if self.peers.learn_owner(&slots, index, term) {
                accepted.add(&slots);
                takes_over |= before != Owner::Member(index);
                if table.is_held(before) {
                    superseded.add(&slots);
                }
            } else if (before, known) == (Owner::Member(index), term) {
                contested.add(&slots.and(&outranked));
            } else {
                // Another owner, or the peer before a restart, had a higher term. Its copies would outrank new writes.
                contested.add(&slots);
            }
        }
        self.peers.lease().hidden.outrank(&slots.minus(&accepted), index);
        if !provisional {
            self.peers.lease().hidden.settle(&accepted);
        }
        if takes_over {
            self.store.annex().allowances.grants[usize::from(index)].clear();
            self.peers.lease().lift_fences(&peer.node_id, self.peers.since_boot_ms());
        }
        if contested.overlaps(&self.peers.owned()) {
            // The peer may not know that this node owns them.
            self.announce_throttled(&peer.node_id);
        }
        if !superseded.is_empty() {
            // This node did not know that it was replaced.
            tracing::warn!(peer = %peer.node_id, slots = superseded.len(), "another node took over slots of this node");
            self.handoff.take_slots(superseded);
        }
        self.inner.lock().stale = true;
        self.peers.changed.notify_waiters();
        Response::Announced { contested: contested.ranges() }
    }
}
