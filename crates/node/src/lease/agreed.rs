//! Remembers the claims that this node has agreed to, so that it accepts only the first of two rival takeovers. See
//! `docs/design/claims.md`.

use std::collections::BTreeMap;

use kv_store::record::Term;

use super::FENCE_MS;

/// By claimant: when this node agreed to its last claim, and the term that each slot had then.
#[derive(Debug, Default)]
pub struct AgreedClaims(BTreeMap<String, (u64, BTreeMap<u16, Term>)>);

impl AgreedClaims {
    /// Records a claim, and forgets those that are too old for a takeover.
    pub fn record(&mut self, claimant: &str, terms: BTreeMap<u16, Term>, now_ms: u64) {
        self.0.retain(|_, (at_ms, _)| now_ms < *at_ms + FENCE_MS);
        self.0.insert(claimant.to_owned(), (now_ms, terms));
    }

    /// Dates the claim of `claimant` to now, and returns its previous time. `None`: it is too old.
    pub(super) fn prolong(&mut self, claimant: &str, now_ms: u64) -> Option<u64> {
        let (at_ms, _) = self.0.get_mut(claimant).filter(|(at_ms, _)| now_ms < *at_ms + FENCE_MS)?;
        Some(std::mem::replace(at_ms, now_ms))
    }

    /// Ends the claim of the `slots` that `claimant` announces in `term`. Each comes with its term in the table. Returns
    /// whether one of those has changed since the claim.
    pub fn end(&mut self, claimant: &str, term: Term, slots: impl Iterator<Item = (u16, Term)>) -> bool {
        let Some((_, terms)) = self.0.get_mut(claimant) else { return false };
        let mut has_changed = false;
        for (slot, present) in slots {
            // An owner that claims its slot again may still announce the old term.
            if terms.get(&slot).is_some_and(|before| *before < term) {
                has_changed |= terms.remove(&slot) != Some(present);
            }
        }
        has_changed
    }
}
