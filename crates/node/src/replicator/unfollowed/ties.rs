//! Tells which slots this host follows at one moment.

use std::collections::BTreeMap;

use kv_store::segment::table::{Owner, Table};

use crate::replicator::Replicator;
use crate::replicator::scope::Wanted;
use crate::slots::{Owners, SlotSet};

/// The owner of a slot, as this host sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Itself,
    /// This host has pulled the slot from it, and has seen no gap since.
    Followed,
    Reachable,
    Unreachable,
}

/// How this host stands to a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tie {
    /// It owns the slot, or has the owner's keys and gets its batches.
    Follows,
    /// It wants the batches, and does not have them all.
    Misses,
    /// Other hosts keep the slot.
    Unwanted,
}

/// Valid until the task awaits.
pub(super) struct Ties<'a> {
    table: &'a Table,
    pub wanted: Wanted,
    /// By the index of each reachable member: the part of its keys that this host has.
    reachable: BTreeMap<u16, Option<Wanted>>,
}

impl Ties<'_> {
    pub(super) fn source(&self, slot: u16) -> Source {
        if self.table.holds(slot) {
            return Source::Itself;
        }
        let Owner::Member(index) = self.table.owner(slot) else { return Source::Unreachable };
        match self.reachable.get(&index) {
            Some(Some(have)) if have.contains(slot) && self.wanted.contains(slot) => Source::Followed,
            Some(_) => Source::Reachable,
            None => Source::Unreachable,
        }
    }

    pub(super) fn of(&self, slot: u16) -> Tie {
        match self.source(slot) {
            Source::Itself | Source::Followed => Tie::Follows,
            _ if self.wanted.contains(slot) => Tie::Misses,
            _ => Tie::Unwanted,
        }
    }

    /// All slots that this host [follows](Tie::Follows).
    pub(super) fn followed(&self, owners: &Owners) -> SlotSet {
        let mut followed = SlotSet::new();
        for (owner, _, slots) in owners.iter() {
            if self.table.is_held(owner) {
                followed.add(slots);
            } else if let Some(Some(have)) = owner.index().and_then(|index| self.reachable.get(&index)) {
                followed.add(&slots.and(&have.slots()).and(&self.wanted.slots()));
            }
        }
        followed
    }
}

impl Replicator {
    pub(super) fn ties(&self) -> Ties<'_> {
        let view = self.peers.view();
        let reachable = view
            .members
            .iter()
            .map(|member| &member.info.node_id)
            .filter(|node_id| self.peers.is_reachable(node_id))
            .filter_map(|node_id| Some((self.peers.index_of(node_id)?, self.synced_part(node_id))))
            .collect();
        Ties { table: self.peers.table(), wanted: self.inner.lock().wanted.clone(), reachable }
    }
}
