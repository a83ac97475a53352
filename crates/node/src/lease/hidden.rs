//! Remembers the owners that a provisional owner has replaced in the table. They may still hold the lease, so a takeover
//! must wait for them too. See `docs/design/claims.md`.

use std::collections::BTreeMap;

use crate::slots::SlotSet;

/// The other owners of the slots whose owner in the table may be provisional.
#[derive(Debug, Default)]
pub struct HiddenOwners {
    unsettled: SlotSet,
    /// By table index: the unsettled slots that this member may own.
    by_owner: BTreeMap<u16, SlotSet>,
}

impl HiddenOwners {
    /// Records that an owner that may be provisional has replaced `before` in the table.
    pub fn replace(&mut self, slots: &SlotSet, before: Option<u16>) {
        self.unsettled.add(slots);
        before.inspect(|owner| self.outrank(slots, *owner));
    }

    /// Records an owner whose term is too low for the table. It may be the authority if the table's owner is not.
    pub fn outrank(&mut self, slots: &SlotSet, owner: u16) {
        if slots.overlaps(&self.unsettled) {
            self.by_owner.entry(owner).or_default().add(&slots.and(&self.unsettled));
        }
    }

    /// Records that the table's owner is not provisional. So every other owner has agreed, or has lost the lease.
    pub fn settle(&mut self, slots: &SlotSet) {
        self.unsettled.remove(slots);
        self.by_owner.values_mut().for_each(|hidden| hidden.remove(slots));
        self.by_owner.retain(|_, hidden| !hidden.is_empty());
    }

    /// The slots whose owner in the table may be provisional.
    pub fn unsettled(&self) -> &SlotSet {
        &self.unsettled
    }

    /// Each hidden owner with its slots.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &SlotSet)> {
        self.by_owner.iter().map(|(owner, slots)| (*owner, slots))
    }

    /// Forgets `owner` in all slots. Returns whether it had any.
    pub fn forget(&mut self, owner: u16) -> bool {
        self.by_owner.remove(&owner).is_some()
    }
}
