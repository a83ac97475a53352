//! Carries out the rules of [`crate::lease`] for this node: has its slots confirmed, and writes the lease to the table.

use std::sync::Arc;

use kv_net::cluster::View;
use kv_net::wire::message::{Request, Response};

use super::{ASK_TIMEOUT, Ownership, Tenure};
use crate::lease::{LEASE_MS, Step};
use crate::slots::SlotSet;
use crate::task;

impl Ownership {
    /// Takes, renews or revokes the lease. `able`: this node has joined and a quorum vouches for it. Returns whether it
    /// holds the lease.
    pub fn renew_lease(self: &Arc<Self>, able: bool) -> bool {
        let held = self.store.holds_lease();
        let step = self.peers.lease().step(able, held, || self.peers.holds_any());
        if step == Step::Hold {
            self.extend_lease();
            if !held {
                // With the lease back, diverged writes can be adopted or replayed.
                self.store.resend_pending(&|_| true);
            }
            return true;
        }
        self.peers.table().revoke_lease();
        if let Step::Ask(round) = step {
            let ownership = self.clone();
            task::spawn(async move {
                let all_agreed = ownership.ask_for_confirmation().await;
                ownership.peers.lease().confirm(round, all_agreed);
            });
        }
        false
    }

    /// Renews the lease of a leaving node. That one takes no new lease, and revokes none that has ended.
    pub fn keep_lease(&self) {
        if self.peers.view().quorum && self.store.holds_lease() {
            self.extend_lease();
        }
    }

    fn extend_lease(&self) {
        // The clocks are read first, so that a pause or a suspend can only shorten the lease.
        let begin = self.store.clock().moment();
        let left_ms = self.peers.lease_left_ms();
        assert!(left_ms <= LEASE_MS, "a lease of {left_ms} ms");
        self.peers.table().grant_lease(begin, left_ms);
    }

    /// Announces all slots of this node to every member. Returns whether all agreed, and none sees a member that this
    /// node does not see. That one may hold the lease for a slot that this node took over without a quorum.
    async fn ask_for_confirmation(self: &Arc<Self>) -> bool {
        let view = self.peers.view();
        let mut asked = self.peers.asking();
        // A frozen slot counts too: it stays with this node if its handover fails.
        let held = self.peers.owners().by_term(&self.peers.held());
        if held.first_key_value().is_some_and(|(term, _)| *term <= self.state.lock().spent_term) {
            return false;
        }
        for member in self.peers.consulted(&view) {
            let announcements = held.iter().map(|(term, slots)| self.announcement(slots, *term));
            for request in announcements.chain([Request::Claim { slots: Vec::new(), synced_to: 0 }]) {
                asked.ask(&member.info.node_id, request, ASK_TIMEOUT);
            }
        }
        let mut confirmed = true;
        while let Some((node_id, reply)) = asked.next().await {
            self.state.lock().holders.note_reply(&node_id, &reply);
            match reply {
                Ok(Response::Announced { contested }) => {
                    confirmed &= contested.is_empty();
                    self.contest(&SlotSet::of(&contested));
                }
                Ok(Response::Claimed { owners, .. }) => {
                    confirmed &= owners.iter().all(|node_id| view.has(node_id));
                }
                _ => confirmed = false,
            }
        }
        // If the view has changed, a new member may not have been asked.
        confirmed && self.sync_provisional(&view).await && self.peers.view().epoch == view.epoch
    }

    /// Pulls the provisional slots from every member, because another owner may have made authoritative writes before
    /// or after the takeover. The members have already accepted this node as the owner. Returns whether it succeeded.
    async fn sync_provisional(self: &Arc<Self>, view: &View) -> bool {
        let by_term = self.decide(|_, facts| facts.owners.by_term(&facts.provisional()));
        if !view.quorum && !by_term.is_empty() {
            return false;
        }
        let others: Vec<String> = self.peers.consulted(view).iter().map(|member| member.info.node_id.clone()).collect();
        for (term, slots) in by_term {
            let asked = self.collect_copies(&others, &slots).await;
            let Some(heard) = asked.filter(|asked| asked.len() == others.len()) else { return false };
            self.flag_unwitnessed(view, &heard, &slots).await;
            // In this order every key gets the term, also one that a thread begins during the walk.
            self.set_tenure(&slots, Tenure::Sure);
            let is_own = |owner, known| self.peers.table().is_self(owner) && known == term;
            let owned = slots.and(&self.peers.owners().slots(is_own));
            self.note_sure_owner(&owned);
            others.iter().for_each(|node_id| self.announce(node_id, &owned, term));
            self.adopt_keys(&slots, term, Tenure::Sure).await;
            self.fetch_missing_values();
        }
        true
    }
}
