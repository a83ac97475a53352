//! Pulls the slots that a host wants again when the cluster has shrunk to `copy_all_max` members.
//!
//! web4 dies, and web3 now wants every key. It pulls from web1 and web2, but `color` was web4's. web1 takes
//! that slot over, and announces it before it has resent the keys. web3 would answer that `color` does not
//! exist. So a local miss is no answer until each such slot has been pulled by name from its owner.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_store::segment::table::Owner;

use super::scope::Wanted;
use super::{NO_ROOM_RETRY, PULL_RETRY, Pages, Pulled, Replicator};
use crate::slots::SlotSet;
use crate::task;

/// The slots that this host has not wanted at some time, and has not pulled by name since.
#[derive(Default)]
pub(super) struct Regained {
    lacking: SlotSet,
    /// Counts the changes of the wanted slots.
    changes: u64,
    is_pulling: bool,
}

impl Regained {
    pub(super) fn note_wanted(&mut self, wanted: &Wanted) {
        self.changes += 1;
        self.lacking.add(&SlotSet::all().minus(&wanted.slots()));
    }
}

impl Replicator {
    /// Whether no such slot is left. Otherwise it pulls them. Call it only while this host wants all slots.
    pub(super) fn has_regained_all(self: &Arc<Self>, regained: &mut Regained) -> bool {
        if regained.lacking.is_empty() {
            return true;
        }
        if !std::mem::replace(&mut regained.is_pulling, true) {
            task::spawn(self.clone().pull_regained(regained.lacking.clone(), regained.changes));
        }
        false
    }

    async fn pull_regained(self: Arc<Self>, lacking: SlotSet, changes: u64) {
        let mut by_owner: BTreeMap<String, SlotSet> = BTreeMap::new();
        // An owner on the smaller side of a partition may lack the keys too.
        for (owner, _, slots) in self.peers.owners().among(&lacking).filter(|_| self.store.holds_lease()) {
            if let Owner::Member(index) = owner {
                by_owner.entry(self.peers.table().member(index).node_id.get()).or_default().add(&slots);
            }
        }
        let has_changed = || self.inner.lock().regained.changes != changes;
        let mut pause = PULL_RETRY;
        for (owner, slots) in by_owner {
            if has_changed() {
                break;
            }
            let ranges = slots.ranges();
            // The owner refuses a page if one of the slots has moved.
            let pulled = match self.peers.view().is_me(&owner) {
                true => Pulled::All,
                false => {
                    self.pull_from(&owner, &mut 0, &Pages::Owned(ranges, Wanted::All.to_wire()), &has_changed).await
                }
            };
            if pulled == Pulled::NoRoom {
                pause = NO_ROOM_RETRY.1;
            } else if pulled == Pulled::All && !has_changed() {
                self.inner.lock().regained.lacking.remove(&slots);
            }
        }
        tokio::time::sleep(pause).await;
        self.inner.lock().regained.is_pulling = false;
    }
}
