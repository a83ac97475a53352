//! Gives up slots without a handover: those of an ejected member, and provisional ones. See `docs/design/membership.md`.

use std::time::Duration;

use kv_store::record::Term;
use kv_store::segment::table::Owner;
use tokio::time::Instant;

use super::Ownership;
use crate::lease::LEASE_MS;
use crate::slots::SlotSet;

impl Ownership {
    /// Gives up all slots without a handover, because this member is ejected. Returns a term that none of them exceeds.
    /// `None`: not yet. Announcements may not reach this host, so its calls go to the intended owners.
    pub async fn release_all(&self) -> Option<Term> {
        if self.holds_any() && !self.deliver_last_changes().await {
            return None;
        }
        let (owners, released, mut inner) = (self.peers.owners(), self.peers.held(), self.inner.lock());
        let unowned = owners.slots(|owner, _| owner == Owner::Nobody || self.peers.table().is_held(owner));
        if inner.eligible.is_empty() {
            self.peers.assign(&released, Owner::Nobody);
        }
        for (node_id, slots) in inner.intended() {
            self.peers.assign(&slots.and(&unowned), self.peers.index_of(node_id).map_or(Owner::Nobody, Owner::Member));
        }
        // An owner may have released slots to this node in a reply that never came. It names this node as their
        // owner, which blocks every other claim, until the result covers the term in which it owned them.
        inner.spent_term = inner.spent_term.max(inner.highest_term).max(owners.highest_term());
        inner.is_claim_void = true;
        self.handoff.take_slots(released);
        inner.releasing_since = None;
        Some(inner.spent_term)
    }

    /// Remembers the terms of the other owners of `slots`, which this node is about to take. It forgets the slots that it
    /// already holds, unless they are provisional.
    pub(super) fn note_borrowed(&self, slots: &SlotSet) {
        let (held, provisional) = (self.peers.held(), self.provisional());
        let of_others = slots.minus(&held);
        let (terms, mut inner) = (self.peers.owners().by_term(&of_others), self.inner.lock());
        inner.borrowed.values_mut().for_each(|borrowed| borrowed.remove(&slots.minus(&held.and(&provisional))));
        inner.borrowed.retain(|_, borrowed| !borrowed.is_empty());
        terms.into_iter().for_each(|(term, slots)| inner.borrowed.entry(term).or_default().add(&slots));
    }

    /// Takes provisional takeovers back, because a quorum has owned those slots meanwhile. All that this host has written
    /// in them is pending, and nothing has their terms. Announcing them would make their owners claim them again.
    pub fn return_borrowed(&self) {
        let borrowed = std::mem::take(&mut self.inner.lock().borrowed);
        let provisional = self.provisional().and(&self.peers.owned());
        borrowed.iter().for_each(|(term, slots)| self.peers.leave_unowned(&slots.and(&provisional), *term));
        if borrowed.values().any(|slots| slots.overlaps(&provisional)) {
            let mut inner = self.inner.lock();
            (inner.is_claim_void, inner.stale) = (true, true);
            self.store.resend_pending(&|_| true);
        }
    }

    /// Whether [`Self::release_all`] has frozen slots, and must be called again.
    pub fn is_releasing(&self) -> bool {
        self.inner.lock().releasing_since.is_some()
    }

    /// Freezes the slots, and sends their last changes, because the takeover asks only the other members. Returns `true`
    /// when they have these. After the length of a lease this host counts as cut off, and waits no longer.
    async fn deliver_last_changes(&self) -> bool {
        let since = *self.inner.lock().releasing_since.get_or_insert_with(Instant::now);
        self.freeze_all();
        self.replicator.send_all().await;
        let has_them = |node_id: &String| self.replicator.has_received_all(node_id);
        let owners = self.inner.lock().eligible.clone();
        let is_delivered =
            if self.peers.table().copies_all() { owners.iter().any(has_them) } else { owners.iter().all(has_them) };
        // A handover that has failed meanwhile has given its slots back.
        if !self.freeze_all() && is_delivered {
            return true;
        }
        let is_over = since.elapsed() >= Duration::from_millis(LEASE_MS);
        if is_over {
            self.inner.lock().has_abandoned_slots = true;
            tracing::warn!("giving up slots whose last changes no member has acknowledged");
        }
        is_over
    }
}
