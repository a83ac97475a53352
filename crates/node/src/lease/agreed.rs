//! Remembers the claims that this node has agreed to, so that it accepts only the first of two rival takeovers. See
//! `docs/design/claims.md`.

use std::collections::BTreeMap;

use kv_store::record::Term;

use super::FENCE_MS;
use crate::slots::{Owners, SlotSet};

/// By claimant: when this node agreed to its last claim, and its slots by the term that they had then.
#[derive(Debug, Default)]
pub struct AgreedClaims(BTreeMap<String, (u64, BTreeMap<Term, SlotSet>)>);

impl AgreedClaims {
    /// Records a claim, and forgets those that are too old for a takeover.
    pub fn record(&mut self, claimant: &str, terms: BTreeMap<Term, SlotSet>, now_ms: u64) {
        self.0.retain(|_, (at_ms, _)| now_ms < *at_ms + FENCE_MS);
        self.0.insert(claimant.to_owned(), (now_ms, terms));
    }

    /// Dates the claim of `claimant` to now, and returns its previous time. `None`: it is too old.
    pub(super) fn prolong(&mut self, claimant: &str, now_ms: u64) -> Option<u64> {
        let (at_ms, _) = self.0.get_mut(claimant).filter(|(at_ms, _)| now_ms < *at_ms + FENCE_MS)?;
        Some(std::mem::replace(at_ms, now_ms))
    }

    /// Ends the claim of the `slots` that `claimant` announces in `term`. Returns whether the term of one of them in the
    /// table has changed since the claim.
    pub fn end(&mut self, claimant: &str, term: Term, slots: &SlotSet, table: &Owners) -> bool {
        let Some((_, terms)) = self.0.get_mut(claimant) else { return false };
        let mut has_changed = false;
        // An owner that claims its slot again may still announce the old term.
        for (before, claimed) in terms.range_mut(..term) {
            has_changed |= claimed.and(slots).overlaps(&table.slots(|_, present| present != *before));
            claimed.remove(slots);
        }
        has_changed
    }
}
