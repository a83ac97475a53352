//! Decides when a node gives slots up: to a claimant, because it is ejected, or because they were provisional.

use std::collections::BTreeSet;

use kv_store::record::Term;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::Owner;

use super::{Facts, State};
use crate::slots::SlotSet;

/// What a node answers to a claim.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    /// It cannot tell whether a slot has an owner.
    InDoubt,
    /// It keeps a slot, or claims one itself.
    Keep,
    /// It agrees, and hands over these slots of its own.
    Agree(SlotSet),
}

impl Facts<'_> {
    /// The owners of `slots` other than this node and `claimant`, in two lists. Those in the first may hold the lease,
    /// because they are in the view or have only just left it. Those in the second are gone.
    pub fn other_owners(&self, claimant: &str, slots: &SlotSet) -> (Vec<String>, Vec<String>) {
        let mut owners: BTreeSet<u16> = self.owners.among(slots).filter_map(|it| self.table.other(it.0)).collect();
        owners.extend(self.lease.hidden.iter().filter(|it| it.1.overlaps(slots)).map(|(owner, _)| owner));
        let possible = self.lease.possible_holders(self.view, self.since_boot_ms);
        let node_ids = owners.into_iter().map(|index| self.table.member(index).node_id.get());
        node_ids.filter(|node_id| node_id != claimant).partition(|node_id| possible.contains(node_id))
    }
}

impl State {
    /// Decides on the claim of `slots` by `claimant`.
    pub fn answer(&self, facts: &Facts<'_>, claimant: &str, slots: &SlotSet) -> Answer {
        let mut in_doubt = facts.owners.of(Owner::Frozen);
        if !facts.knows_all_holders() {
            in_doubt.add(&facts.owners.of(Owner::Nobody));
            in_doubt.add(facts.lease.hidden.unsettled());
        }
        // A client with a snapshot refuses pulls until the cluster runs, so the takeover must not wait for its copies.
        let is_waiting_client = facts.view.me().info.client && facts.annex.position.wake() == WakeState::Waiting;
        if is_waiting_client || slots.overlaps(&in_doubt) {
            return Answer::InDoubt;
        }
        // If this node should own one of the slots, it may be claiming it right now. Two concurrent claims must not both
        // succeed.
        let may_claim_too = slots.overlaps(&self.to_own) || slots.overlaps(&self.claimed);
        let mine = slots.and(&facts.owned());
        let are_theirs = mine.is_empty() || self.intended.get(claimant).is_some_and(|all| mine.is_subset(all));
        if may_claim_too || !are_theirs || mine.overlaps(&self.resending) { Answer::Keep } else { Answer::Agree(mine) }
    }

    /// The owner of frozen slots whose handover has failed.
    pub fn owner_after_failed_handover(&self, facts: &Facts<'_>) -> Owner {
        match facts.table.self_index() {
            None => Owner::Nobody,
            Some(_) if self.is_closed => Owner::Frozen,
            Some(index) => Owner::Member(index),
        }
    }

    /// Those of the frozen `slots` of which this node has the newest states. Other members may have newer copies of a slot
    /// that is provisional, contested or without the lease, so its claimant must pull from all of them.
    pub fn complete_part(&self, facts: &Facts<'_>, slots: &SlotSet) -> SlotSet {
        if facts.holds_lease { slots.minus(&self.contested).minus(&facts.provisional()) } else { SlotSet::new() }
    }

    /// An ejected member gives up all slots, and spends their terms. Returns the next owners of its slots and of those
    /// without an owner. Announcements may not reach this host, so its calls go to the intended owners.
    pub fn release_all(&mut self, facts: &Facts<'_>) -> Vec<(SlotSet, Owner)> {
        // An owner may have released slots to this node in a reply that never came. It names this node as their owner,
        // which blocks every other claim, until the spent term covers the term in which it owned them.
        self.spent_term = self.spent_term.max(self.highest_term).max(facts.owners.highest_term());
        self.is_claim_void = true;
        self.releasing_since = None;
        let mut unowned = facts.held();
        if self.intended.is_empty() {
            return vec![(unowned, Owner::Nobody)];
        }
        unowned.add(&facts.owners.of(Owner::Nobody));
        let owner = |node_id: &str| facts.indices.get(node_id).copied().map_or(Owner::Nobody, Owner::Member);
        self.intended.iter().map(|(node_id, slots)| (slots.and(&unowned), owner(node_id))).collect()
    }

    /// A quorum has owned the provisional slots meanwhile. Returns them by the terms that they had before.
    pub fn return_borrowed(&mut self, facts: &Facts<'_>) -> Vec<(Term, SlotSet)> {
        let provisional = facts.provisional().and(&facts.owned());
        let borrowed = std::mem::take(&mut self.borrowed).into_iter().filter(|(_, slots)| slots.overlaps(&provisional));
        let returned: Vec<_> = borrowed.map(|(term, slots)| (term, slots.and(&provisional))).collect();
        if !returned.is_empty() {
            self.is_claim_void = true;
            self.scanned_at = None;
        }
        returned
    }
}
