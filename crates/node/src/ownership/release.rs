//! Gives up the slots of an ejected member that no claimant has taken. See `docs/design/membership.md`.

use std::time::Duration;

use kv_store::record::Term;
use kv_store::segment::table::Owner;
use tokio::time::Instant;

use super::Ownership;
use crate::lease::LEASE_MS;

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
