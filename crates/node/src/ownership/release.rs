//! Gives up the slots of an ejected member that no claimant has taken. See `docs/design/membership.md`.

use std::time::Duration;

use kv_store::record::Term;
use kv_store::segment::table::{Owner, SLOTS};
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
        let (table, mut inner, mut released) = (self.peers.table(), self.inner.lock(), Vec::new());
        let indexes: Vec<Option<u16>> = inner.eligible.iter().map(|node_id| self.peers.index_of(node_id)).collect();
        for slot in 0..SLOTS as u16 {
            let (owner, term) = table.ownership(slot);
            if table.holds(slot) {
                inner.highest_term = inner.highest_term.max(term);
                released.push(slot);
            } else if owner != Owner::Nobody {
                continue;
            }
            let wanted = inner.placement.as_ref().and_then(|placement| indexes[usize::from(placement.owner(slot)?)]);
            table.set_owner(slot, wanted.map_or(Owner::Nobody, Owner::Member), term);
        }
        // An owner may have released slots to this node in a reply that never came. It names this node as their
        // owner, which blocks every other claim, until the result covers the term in which it owned them.
        let known = (0..SLOTS as u16).map(|slot| table.term(slot)).max().unwrap_or(Term::NONE);
        inner.spent_term = inner.spent_term.max(inner.highest_term).max(known);
        inner.is_claim_void = true;
        self.handoff.take_slots(&released);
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
        self.handoff.take(self.replicator.send_all().await.0);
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
