//! Pulls the snapshots of restarted voters, before a minority goes on without their votes.
//!
//! Of two hosts, web1 is the quorum. It counts behind a cut, and restarts. web2 then meets the new web1, and becomes the
//! only voter. If the link failed again before web2 had web1's keys, web2 would answer without them, and web1 would
//! drop them later.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kv_net::cluster::{GossipState, Member};
use kv_store::segment::position::WakeState;

use super::position::wake_of;
use crate::node::parts::{Node, members};
use crate::replicator::Pulled;
use crate::slots::SlotSet;
use crate::task;

/// The slots that one pull has brought, once it has ended. Its task reaches only this cell, so a pull that outlasts its
/// loss of the quorum cannot count for the next one.
type Pull = Arc<OnceLock<SlotSet>>;

/// The pulls since this node has last seen a quorum, by the voter id of the restarted host.
#[derive(Default)]
pub struct Replacements(BTreeMap<u64, Pull>);

impl Replacements {
    /// Like [`members::in_sync_as_of`]. Without a quorum, this node must also have what the restarted voters have of its
    /// slots. Begins the pulls for that. Call it in each round, so that it sees each quorum.
    pub fn in_sync_as_of(&mut self, node: &Arc<Node>, gossip_state: &GossipState, now: u64) -> Option<u64> {
        let in_sync = members::in_sync_as_of(node, gossip_state, now);
        let view = node.view();
        if view.quorum {
            self.0.clear();
            return in_sync;
        }
        let replaces_voter = |member: &&Member| {
            view.voters.all().any(|it| it.node_id == member.info.node_id && it.id != member.info.voter_id)
        };
        let is_pulled = |member: &Member| match wake_of(gossip_state, member) {
            None | Some(WakeState::Waiting) => false,
            Some(WakeState::Kept) => self.pull(node, member),
            Some(WakeState::Awake | WakeState::Dropped | WakeState::Merging) => true,
        };
        in_sync.filter(|_| view.other_members().filter(replaces_voter).all(is_pulled))
    }

    /// Returns whether the pull is done.
    fn pull(&mut self, node: &Arc<Node>, member: &Member) -> bool {
        let voter_id = member.info.voter_id;
        let slots = node.peers.held();
        if let Some(pull) = self.0.get(&voter_id) {
            let Some(pulled) = pull.get() else { return false };
            if slots.is_subset(pulled) {
                return true;
            }
        } else if slots.is_empty() {
            return true;
        }
        let pull = Pull::default();
        self.0.insert(voter_id, pull.clone());
        let node = node.clone();
        let sources = [member.info.node_id.clone()];
        task::spawn(async move {
            let results = node.replicator.pull_differences(&sources, &slots).await;
            let has_states = results.into_iter().all(|(_, pulled)| pulled == Pulled::All);
            let has_all = has_states && node.ownership.fetch_bytes_from(&sources[0], &slots).await;
            pull.get_or_init(|| if has_all { slots } else { SlotSet::new() });
        });
        false
    }
}
