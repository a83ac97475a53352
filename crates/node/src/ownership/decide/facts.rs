//! What a node knows when it decides on slots.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_net::cluster::View;
use kv_store::segment::annex::Annex;
use kv_store::segment::table::{Owner, Table};
use tokio::time::Instant;

use crate::lease::Lease;
use crate::slots::{Owners, SlotSet};

/// The node at one moment. Only the node's own thread changes what these refer to.
pub struct Facts<'a> {
    pub table: &'a Table,
    pub annex: &'a Annex,
    pub view: &'a View,
    /// By node id: the index in the table of each node of the view.
    pub indices: &'a BTreeMap<String, u16>,
    pub owners: &'a Owners,
    pub lease: &'a Lease,
    pub holds_lease: bool,
    /// The time of the lease, which also passes during a suspend.
    pub since_boot_ms: u64,
    pub now: Instant,
}

impl Facts<'_> {
    pub fn owned(&self) -> SlotSet {
        self.owners.owned(self.table)
    }

    pub fn held(&self) -> SlotSet {
        self.owners.held(self.table)
    }

    /// The slots that this node holds without having pulled the copies of a quorum.
    pub fn provisional(&self) -> SlotSet {
        SlotSet::from(&self.annex.provisional).and(&self.held())
    }

    /// The slots that a node of the view owns.
    pub fn slots_of(&self, node_id: &str) -> SlotSet {
        self.indices.get(node_id).map(|index| self.owners.of(Owner::Member(*index))).unwrap_or_default()
    }

    /// The slots with another owner than this node, in the table or hidden, whose index matches `pick`.
    pub fn slots_of_others(&self, pick: impl Fn(u16) -> bool) -> SlotSet {
        let mut slots = self.owners.slots(|owner, _| self.table.other(owner).is_some_and(&pick));
        for (owner, hidden) in self.lease.hidden.iter() {
            if pick(owner) {
                slots.add(hidden);
            }
        }
        slots
    }

    /// The indices of the members that have left the view so lately that they may still hold the lease.
    pub fn just_gone(&self) -> Vec<u16> {
        self.lease.just_gone(self.since_boot_ms).filter_map(|node_id| self.table.index_of(node_id)).collect()
    }

    /// See [`Lease::knows_all_holders`].
    pub fn knows_all_holders(&self) -> bool {
        self.lease.knows_all_holders(self.since_boot_ms)
    }

    /// Whether `time` has passed `since` a moment, or there is no such moment.
    pub fn has_passed(&self, time: Duration, since: Option<Instant>) -> bool {
        since.is_none_or(|since| self.now - since >= time)
    }
}
