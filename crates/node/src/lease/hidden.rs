//! Remembers the owners that a provisional owner has replaced in the table. They may still hold the lease, so a takeover
//! must wait for them too. See `docs/design/claims.md`.

use std::collections::{BTreeMap, BTreeSet};

/// By slot whose owner in the table may be provisional: the table indexes of its other owners.
#[derive(Debug, Default)]
pub struct HiddenOwners(BTreeMap<u16, BTreeSet<u16>>);

impl HiddenOwners {
    /// Records that an owner that may be provisional has replaced `before` in the table.
    pub fn replace(&mut self, slot: u16, before: Option<u16>) {
        self.0.entry(slot).or_default().extend(before);
    }

    /// Records an owner whose term is too low for the table. It may be the authority if the table's owner is not.
    pub fn outrank(&mut self, slot: u16, owner: u16) {
        self.0.entry(slot).and_modify(|owners| _ = owners.insert(owner));
    }

    /// Records that the table's owner is not provisional. So every other owner has agreed, or has lost the lease.
    pub fn settle(&mut self, slot: u16) {
        self.0.remove(&slot);
    }

    /// Whether the table's owner may be provisional.
    pub fn is_unsettled(&self, slot: u16) -> bool {
        self.0.contains_key(&slot)
    }

    /// The hidden owners of `slot`.
    pub fn of(&self, slot: u16) -> impl Iterator<Item = u16> {
        self.0.get(&slot).into_iter().flatten().copied()
    }

    /// Forgets `owner` in all slots. Returns whether it had any.
    pub fn forget(&mut self, owner: u16) -> bool {
        self.0.values_mut().filter_map(|owners| owners.take(&owner)).count() != 0
    }
}
