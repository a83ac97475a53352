//! Deals with hosts of release 0.3.0 and before. They answer no check, and keep unfollowed copies for ever.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use kv_net::wire::hello::CHECK_SINCE;
use kv_net::wire::message::Finding;
use kv_store::placement;
use kv_store::record::{KeyBuf, KeyState, Term};

use super::answer::compare;
use crate::replicator::Replicator;

impl Replicator {
    /// Whether `node_id` runs such a release.
    pub(in crate::replicator) fn is_earlier_release(&self, node_id: &str) -> bool {
        self.peers.view().member(node_id).is_some_and(|member| member.info.protocol < CHECK_SINCE)
    }

    /// Fetches the keys from such an owner or replica, and works out its findings. `None`: no answer.
    pub(super) async fn check_by_fetch(&self, node_id: &str, copies: &[KeyState]) -> Option<Vec<Finding>> {
        let origin = self.peers.view().member(node_id)?.info.origin;
        let by_key: BTreeMap<&KeyBuf, &KeyState> = copies.iter().map(|copy| (&copy.key, copy)).collect();
        let mut keys: Vec<KeyBuf> = copies.iter().map(|copy| copy.key.clone()).collect();
        let mut found = BTreeMap::new();
        while !keys.is_empty() {
            for current in self.peers.fetch(node_id, &mut keys, false).await? {
                let copy = by_key.get(&current.key)?;
                found.insert(&copy.key, compare(copy, &current.state, origin));
            }
        }
        let finding_of = |copy: &KeyState| {
            let slot = placement::slot(copy.key.as_key().name);
            let is_owner = self.peers.owner_of(slot).as_deref() == Some(node_id);
            match found.get(&copy.key) {
                None | Some(Finding::Lacks) if !is_owner => Finding::NoOwner,
                None if copy.state.term == self.peers.table().term(slot) => Finding::Ended,
                None => Finding::Lacks,
                Some(finding) => *finding,
            }
        };
        Some(copies.iter().map(finding_of).collect())
    }

    /// Whether a copy from such a host is of a key that has ended. This host can tell if it has long
    /// followed the slot: it would have a key of that age.
    pub(in crate::replicator) fn is_leftover(&self, copy: &KeyState) -> bool {
        if !self.unfollowed.has_seen_unwanted.load(Relaxed) {
            return false;
        }
        let key = copy.key.as_key();
        let slot = placement::slot(key.name);
        if self.peers.table().holds(slot) && self.store.segment().annex().provisional.contains(slot) {
            return false;
        }
        let margin_ms = self.unfollowed.margin_ms;
        let Some(until_ms) = self.unfollowed.ages.lock().followed_until_ms(slot, margin_ms) else { return false };
        let unseen_ms = margin_ms + self.peers.since_boot_ms().saturating_sub(until_ms);
        let is_owners_write = copy.state.diverged.is_none() && copy.state.term != Term::NONE;
        if !is_owners_write || self.store.changed_within(&copy.state, unseen_ms) {
            return false;
        }
        self.store.state_up_to(key, 0) == Ok(None)
    }
}
