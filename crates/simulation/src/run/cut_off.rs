//! Recognises the known fault [`Exception::KeepersCutOff`].
//!
//! Above `copy_all_max`, web1 grants a lock that only its replica web2 confirms. A partition cuts both off. The
//! others are a quorum, take the slot over without the lock, and grant it again.

use std::collections::BTreeMap;

use kv_node::internals::Node;

use super::Run;
use super::chronicle::LOOK_MS;
use crate::exceptions::Exception;
use crate::keepers::Members;

/// Which hosts have kept one slot.
#[derive(Default)]
pub struct Custody {
    /// The origin of its latest authority.
    authority: u64,
    /// Each authority with its replicas above `copy_all_max`, since the cluster was last settled. The value is the
    /// time up to which they may have taken writes.
    keepers: BTreeMap<Vec<String>, u64>,
    /// A takeover has reached no keeper of the writes up to this time.
    cut_off_until: Option<u64>,
}

impl Run {
    /// Runs after each step, for the slots of the run's keys and sessions.
    pub(super) fn follow_keepers(&mut self) {
        if self.hosts.len() <= self.config().copy_all_max as usize {
            return;
        }
        let mut custodies = std::mem::take(&mut self.chronicle.custodies);
        if custodies.is_empty() {
            let keys = self.workload.keys.iter().map(|key| key.slot);
            let sessions = self.visitors.iter().map(crate::visits::slot_of);
            custodies.extend(keys.chain(sessions).map(|slot| (slot, Custody::default())));
        }
        for (_, machine, process) in self.members().filter(|(_, it, _)| it.holds_lease_at(self.now)) {
            let segment = &machine.segment;
            for (slot, custody) in custodies.iter_mut().filter(|(slot, _)| segment.table().owns(**slot)) {
                let has_moved = custody.authority != segment.origin();
                if has_moved {
                    custody.authority = segment.origin();
                    self.note_move(custody, &process.node);
                }
                if has_moved || self.now.is_multiple_of(LOOK_MS) {
                    self.note_keepers(custody, *slot, &process.node);
                }
            }
        }
        self.chronicle.custodies = custodies;
    }

    fn note_move(&self, custody: &mut Custody, authority: &Node) {
        let view = authority.peers.view();
        let is_reached = |keeper: &String| view.is_me(keeper) || authority.peers.is_reachable(keeper);
        for (keepers, until) in &custody.keepers {
            let living: Vec<&String> = keepers.iter().filter(|it| !self.chronicle.is_gone(it)).collect();
            // Keepers that have all died are an exception of their own.
            let is_cut_off = !living.is_empty() && !living.into_iter().any(is_reached);
            if is_cut_off && self.chronicle.was_disturbed() {
                custody.cut_off_until = custody.cut_off_until.max(Some(self.now.min(*until)));
            }
        }
    }

    fn note_keepers(&self, custody: &mut Custody, slot: u16, authority: &Node) {
        if self.chronicle.is_settled() {
            custody.keepers.clear();
        }
        let view = authority.peers.view();
        let members = Members::of(&view);
        if members.copy_all(self.config()) {
            return;
        }
        let mut keepers = members.keepers(slot, self.config());
        keepers.retain(|keeper| !view.is_me(keeper));
        keepers.truncate(self.config().replicas as usize);
        keepers.push(view.me().info.node_id.clone());
        custody.keepers.insert(keepers, self.now + LOOK_MS);
    }

    /// Whether a takeover of `slot` has reached no keeper of a write that was called at `at`.
    pub(super) fn keepers_cut_off(&self, slot: u16, at: u64) -> Option<Exception> {
        let until = self.chronicle.custodies.get(&slot)?.cut_off_until?;
        (at <= until).then_some(Exception::KeepersCutOff)
    }
}
