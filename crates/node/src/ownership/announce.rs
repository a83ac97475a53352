//! Sends and receives announcements of slot ownership.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_net::dataplane::Peer;
use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::record::Term;
use kv_store::segment::table::Owner;

use super::decide::Claim;
use super::{ASK_TIMEOUT, Ownership};
use crate::slots::{SlotSet, Transition};
use crate::task;

impl Ownership {
    pub(super) fn announcement(&self, slots: &SlotSet, term: Term) -> Request {
        let provisional = SlotSet::from(&self.store.annex().provisional).overlaps(slots);
        Request::Announce { slots: slots.ranges(), term, provisional }
    }

    /// Announces to `node_id` that this node owns `slots` in `term`. After a failure, all slots are announced later.
    pub(super) fn announce(self: &Arc<Self>, node_id: &str, slots: &SlotSet, term: Term) {
        let request = self.announcement(slots, term);
        let node_id = node_id.to_owned();
        // The meeting may take a provisional takeover back.
        if matches!(request, Request::Announce { provisional: true, .. }) && self.peers.is_stale(&node_id) {
            self.state.lock().unannounced.insert(node_id);
            return;
        }
        let ownership = self.clone();
        task::spawn(async move {
            match ownership.peers.ask(&node_id, request, ASK_TIMEOUT).await {
                Ok(Response::Announced { contested }) => ownership.contest(&SlotSet::of(&contested)),
                _ => _ = ownership.state.lock().unannounced.insert(node_id),
            }
        });
    }

    /// Announces a takeover before this node writes in its term. `None`: no quorum has accepted the term. Otherwise
    /// every later owner hears of it, and takes a higher one. Only the nodes that have agreed to the claim can tell
    /// whether a rival has come first.
    pub(super) async fn announce_to_quorum(&self, claim: &Claim, slots: &SlotSet, term: Term) -> Option<()> {
        let request = Request::Announce { slots: slots.ranges(), term, provisional: false };
        let mut asked = self.peers.asking();
        for member in claim.view.other_members().filter(|member| claim.has_agreed(&member.info.node_id)) {
            asked.ask(&member.info.node_id, request.clone(), ASK_TIMEOUT);
        }
        let mut accepted = BTreeSet::new();
        while !claim.view.has_quorum_with(|node_id| accepted.contains(node_id)) {
            let (node_id, reply) = asked.next().await?;
            // A node that has restarted has forgotten the claim.
            let has_restarted = claim.view.generation_of(&node_id) != self.peers.view().generation_of(&node_id);
            if reply == Ok(Response::Announced { contested: Vec::new() }) && !has_restarted {
                accepted.insert(node_id);
            }
        }
        Some(())
    }

    /// Announces all slots of this node to `node_id`, which may have missed announcements while it was disconnected.
    pub fn link_up(self: &Arc<Self>, node_id: &str) {
        self.name_unwitnessed(node_id, &SlotSet::all());
        for (term, slots) in self.peers.owners().by_term(&self.peers.owned()) {
            self.announce(node_id, &slots, term);
        }
    }

    fn answer_with_announcements(self: &Arc<Self>, node_id: &str) {
        if self.decide(|state, facts| state.may_answer(facts, node_id)) {
            self.link_up(node_id);
        }
    }

    /// Announces all slots to the connected nodes that missed an announcement.
    pub fn retry_announcements(self: &Arc<Self>) {
        let missed = std::mem::take(&mut self.state.lock().unannounced);
        for node_id in missed {
            if self.peers.is_up(&node_id) {
                self.link_up(&node_id);
            } else {
                self.state.lock().unannounced.insert(node_id);
            }
        }
    }

    /// Reminds the intended owners of slots that are not in place.
    pub fn remind(self: &Arc<Self>) {
        if self.decide(|state, facts| state.is_reminder_due(facts)) {
            let outranked = self.peers.outranked_slots();
            for (node_id, term, slots) in self.decide(|state, facts| state.reminders(facts, &outranked)) {
                self.announce(&node_id, &slots, term);
            }
        }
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
            self.answer_with_announcements(&peer.node_id);
        }
        let slots = SlotSet::of(ranges);
        let before = self.peers.owners();
        if self.peers.lease().agreed.end(&peer.node_id, term, &slots, &before) {
            // If the sender has its quorum all the same, it announces again.
            return Response::Error("another node has announced a slot since the claim".to_string());
        }
        let outranked = self.peers.outranked_slots();
        let verdict = self.decide(|state, facts| state.judge(facts, index, &slots, term, &outranked));
        self.peers.change_owner(&verdict.news, Transition::Learn(index, term));
        self.peers.lease().hidden.outrank(&slots.minus(&verdict.accepted), index);
        if !provisional {
            self.note_sure_owner(&verdict.accepted);
        }
        if !verdict.news.is_subset(&before.of(Owner::Member(index))) {
            self.store.annex().allowances.grants[usize::from(index)].clear();
            self.peers.lease().lift_fences(&peer.node_id, self.peers.since_boot_ms());
        }
        if verdict.contested.overlaps(&self.peers.owned()) {
            // The peer may not know that this node owns them.
            self.answer_with_announcements(&peer.node_id);
        }
        if let Some(superseded) = verdict.news.and(&before.held(self.store.table())).non_empty() {
            // This node did not know that it was replaced.
            tracing::warn!(peer = %peer.node_id, slots = superseded.len(), "another node took over slots of this node");
            self.handoff.take_slots(superseded);
        }
        self.peers.changed.notify_waiters();
        Response::Announced { contested: verdict.contested.ranges() }
    }
}
