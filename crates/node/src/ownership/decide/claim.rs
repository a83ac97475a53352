//! The claimant's decisions. See `docs/design/claims.md`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kv_net::cluster::{Member, View};
use kv_net::wire::message::Response;
use kv_store::error::CallResult;
use kv_store::record::Term;
use kv_store::segment::table::Owner;

use super::term::{self, Claimant, Occasion};
use super::{Facts, State};
use crate::slots::{Owners, SlotSet};

/// How long a member that does not answer claims may hold a takeover up.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The same if the claimant holds the lease and needs that member for its quorum. The member is then only late, and
/// a takeover without it would cost the lease.
pub(super) const LATE_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// One claim, with the replies so far.
pub struct Claim {
    /// The view in which the claim was made.
    pub view: Arc<View>,
    /// The table when the claim was sent.
    before: Arc<Owners>,
    /// Some slot of this node was contested at that time.
    is_contested: bool,
    /// A client owns nothing, but it may be the only node that remembers a killed owner's term.
    pub asks_clients: bool,
    /// The highest term that any reply names.
    pub term: Term,
    /// Slots that their owner has handed over with all their data. The other slots need a takeover.
    pub released: SlotSet,
    /// The nodes that have agreed. They own none of the slots now.
    pub agreed: Vec<String>,
    /// A member has refused.
    is_refused: bool,
    /// The other owners that the replies name.
    others: BTreeSet<String>,
    /// Members that did not reply.
    silent: Vec<String>,
    /// Members that were not asked, because this host does not have all their keys yet.
    pub unsynced: Vec<String>,
}

impl Claim {
    /// Adds the reply of `member`. Its release counts only if this host has its keys, up to the batch `synced_to`.
    pub fn add(&mut self, member: &Member, synced_to: Option<u64>, reply: CallResult<Response>) {
        let node_id = member.info.node_id.clone();
        if let Ok(Response::Claimed { term, .. } | Response::NotOwner { term, .. }) = reply {
            self.term = self.term.max(term);
        }
        match reply {
            // A client's copies may be the newest only if it has seen an owner.
            Ok(Response::Claimed { term, .. }) if member.info.client => {
                self.agreed.extend((self.is_contested || term != Term::NONE).then_some(node_id));
            }
            _ if member.info.client => {}
            Ok(Response::Claimed { released, owners, .. }) => {
                self.others.extend(owners);
                if synced_to.is_some() {
                    self.released.add(&SlotSet::of(&released));
                }
                self.agreed.push(node_id);
            }
            Ok(_) => self.is_refused = true,
            Err(_) => self.silent.push(node_id),
        }
    }

    pub fn has_agreed(&self, node_id: &str) -> bool {
        self.agreed.iter().any(|other| other == node_id)
    }

    /// An owner that a reply names must agree too. If only this node cannot reach it, it may still hold the lease.
    fn is_opposed(&self) -> bool {
        self.is_refused || self.others.iter().any(|owner| !self.has_agreed(owner) && !self.view.is_me(owner))
    }
}

impl State {
    /// The slots to claim. Those whose owner is gone, but whose lease may still run, are left out. In the `outranked`
    /// slots, copies on this host have a higher term than the table.
    pub fn slots_to_claim(&mut self, facts: &Facts<'_>, outranked: SlotSet) -> SlotSet {
        self.is_claim_void = false;
        self.contested.add(&if std::mem::take(&mut self.must_claim_again) { SlotSet::all() } else { outranked });
        self.contested = self.contested.and(&facts.held());
        let just_gone = facts.just_gone();
        let mut slots = facts.owners.slots(|owner, term| match owner {
            _ if facts.table.is_self(owner) => term <= self.spent_term,
            Owner::Member(index) => !just_gone.contains(&index),
            Owner::Nobody => facts.knows_all_holders(),
            Owner::Frozen => false,
        });
        slots.add(&self.contested.and(&facts.owned()));
        slots.and(&self.to_own)
    }

    /// There is no slot to claim. Returns `false` if the end of another node's lease may bring some.
    pub fn end_claims(&mut self, facts: &Facts<'_>) -> bool {
        let is_final = facts.lease.just_gone(facts.since_boot_ms).next().is_none() && facts.knows_all_holders();
        self.silent_since = None;
        if is_final && facts.view.quorum && self.is_eligible(facts.view) && facts.provisional().is_empty() {
            self.holders.end_takeovers();
            self.counted_as_lost = SlotSet::new();
        }
        is_final
    }

    /// Begins the claim of `slots`, which were chosen in `view`.
    pub fn begin_claim(&mut self, view: Arc<View>, before: Arc<Owners>, slots: &SlotSet) -> Claim {
        self.claimed.clone_from(slots);
        let is_contested = !self.contested.is_empty();
        Claim {
            asks_clients: is_contested || slots.overlaps(&before.slots(|_, term| term == Term::NONE)),
            view,
            before,
            is_contested,
            term: Term::NONE,
            released: SlotSet::new(),
            agreed: Vec::new(),
            is_refused: false,
            others: BTreeSet::new(),
            silent: Vec::new(),
            unsynced: Vec::new(),
        }
    }

    /// The claimed slots that the replies allow this node to take. A released slot is always granted, the others only if
    /// no member keeps any. A silent member blocks them for [`SILENCE_TIMEOUT`]. After that it blocks only its own slots
    /// and the contested ones, because the table does not name their second owner.
    pub fn granted(&mut self, facts: &Facts<'_>, claim: &Claim) -> SlotSet {
        let silent: Vec<&String> = claim.silent.iter().chain(&claim.unsynced).collect();
        let has_quorum = facts.view.has_quorum_with(|node_id| claim.has_agreed(node_id));
        let timeout = if !has_quorum && facts.holds_lease { LATE_QUORUM_TIMEOUT } else { SILENCE_TIMEOUT };
        self.silent_since = (!silent.is_empty()).then(|| self.silent_since.unwrap_or(facts.now));
        if claim.is_opposed() || !facts.has_passed(timeout, self.silent_since) {
            return self.claimed.and(&claim.released);
        }
        // An owner can leave the view while the claim waits for it.
        let mut may_hold_lease = facts.just_gone();
        may_hold_lease.extend(silent.iter().filter_map(|node_id| facts.indices.get(*node_id)));
        let mut blocked = facts.slots_of_others(|index| may_hold_lease.contains(&index));
        if !silent.is_empty() {
            blocked.add(&self.contested);
        }
        if !facts.knows_all_holders() {
            blocked.add(facts.lease.hidden.unsettled());
        }
        self.claimed.minus(&blocked.minus(&claim.released))
    }

    /// The slots that this node may still take, after it has waited for other nodes.
    pub fn still_free(&self, facts: &Facts<'_>, claim: &Claim) -> SlotSet {
        if self.is_claim_void {
            return SlotSet::new();
        }
        // A slot may now be intended for another node.
        let mut free = self.to_own.clone();
        // A released slot has no other owner. Unless this node takes it and hands it on, it needs a takeover.
        if !self.is_closed {
            free.add(&claim.released);
        }
        // An owner may have returned, and hold the lease.
        let is_back = |index: u16| {
            let cell = facts.table.member(index);
            cell.is_present() && !claim.view.has(&cell.node_id.get())
        };
        free.remove(&facts.slots_of_others(is_back));
        // Another node may have announced a slot.
        free.and(&facts.owners.unchanged_since(&claim.before))
    }

    /// The term of a claim by the segment `origin`: above `known`, and above the spent terms.
    pub fn next_term(&mut self, occasion: fn(Claimant) -> Occasion, origin: u64, known: Term) -> Term {
        let term = term::choose(occasion(Claimant { origin, spent: self.spent_term }), known);
        self.highest_term = self.highest_term.max(term);
        term
    }

    /// Ends the claim: this node is about to take `slots`. It remembers the terms of their other owners, in case it must
    /// [take the takeover back](Self::return_borrowed).
    pub fn take(&mut self, facts: &Facts<'_>, slots: &SlotSet) {
        assert!(slots.is_subset(&self.claimed), "a node takes only the slots that it has claimed");
        let forgotten = slots.minus(&facts.provisional());
        self.borrowed.values_mut().for_each(|borrowed| borrowed.remove(&forgotten));
        self.borrowed.retain(|_, borrowed| !borrowed.is_empty());
        for (term, slots) in facts.owners.by_term(&slots.minus(&facts.held())) {
            self.borrowed.entry(term).or_default().add(&slots);
        }
        self.silent_since = None;
        self.has_abandoned_slots = false;
        self.claimed = SlotSet::new();
        self.contested.remove(slots);
    }
}
