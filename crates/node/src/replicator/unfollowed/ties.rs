//! Tells which slots this host follows at one moment.

use crate::replicator::Replicator;
use crate::slots::SlotSet;

/// How this host stands to the slots. Valid until the task awaits.
#[derive(Default)]
pub(super) struct Ties {
    /// It wants their batches.
    pub wanted: SlotSet,
    /// It owns them, or has pulled them from an owner that it reaches, and has seen no gap since.
    pub followed: SlotSet,
    /// Another host owns them, and this one reaches it.
    pub reachable: SlotSet,
}

impl Replicator {
    pub(super) fn ties(&self) -> Ties {
        let table = self.peers.table();
        let mut ties = Ties { wanted: self.inner.lock().wanted.slots(), ..Ties::default() };
        for (owner, _, slots) in self.peers.owners().iter() {
            if table.is_held(owner) {
                ties.followed.add(slots);
            } else if let Some(node_id) = owner.index().map(|index| table.member(index).node_id.get())
                && self.peers.is_reachable(&node_id)
            {
                ties.reachable.add(slots);
                if let Some(have) = self.synced_part(&node_id) {
                    ties.followed.add(&slots.and(&have.slots()).and(&ties.wanted));
                }
            }
        }
        ties
    }
}
