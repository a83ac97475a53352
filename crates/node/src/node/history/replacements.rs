//! Pulls the snapshots of restarted voters, before a minority goes on without their votes.
//!
//! Of two hosts, web1 is the quorum. It counts behind a cut, and restarts. web2 then meets the new web1, and becomes the
//! only voter. If the link failed again before web2 had web1's keys, web2 would answer without them, and web1 would
//! drop them later.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_net::cluster::{GossipState, Member};
use kv_store::segment::position::WakeState;
use parking_lot::Mutex;

use super::position::wake_of;
use crate::node::parts::Node;
use crate::replicator::Pulled;
use crate::slots::SlotSet;
use crate::task;

enum Pull {
    Running,
    Done(SlotSet),
}

/// The pulls since this node has last seen a quorum, by the voter id of the restarted host.
#[derive(Default)]
pub struct Replacements(Arc<Mutex<BTreeMap<u64, Pull>>>);

impl Replacements {
    /// Whether this node sees a quorum, or has what the restarted voters have of its slots. Begins the pulls for that.
    pub fn are_pulled(&self, node: &Arc<Node>, gossip_state: &GossipState) -> bool {
        let view = node.view();
        if view.quorum {
            self.0.lock().clear();
            return true;
        }
        let replaces_voter = |member: &&Member| {
            view.voters.all().any(|it| it.node_id == member.info.node_id && it.id != member.info.voter_id)
        };
        let is_pulled = |member: &Member| match wake_of(gossip_state, member) {
            None | Some(WakeState::Waiting) => false,
            Some(WakeState::Kept) => self.pull(node, member),
            Some(WakeState::Awake | WakeState::Dropped | WakeState::Merging) => true,
        };
        view.other_members().filter(replaces_voter).all(is_pulled)
    }

    /// Returns whether the pull is done.
    fn pull(&self, node: &Arc<Node>, member: &Member) -> bool {
        let voter_id = member.info.voter_id;
        let slots = node.peers.held();
        match self.0.lock().get(&voter_id) {
            Some(Pull::Done(pulled)) if slots.is_subset(pulled) => return true,
            Some(Pull::Running) => return false,
            _ if slots.is_empty() => return true,
            _ => {}
        }
        self.0.lock().insert(voter_id, Pull::Running);
        let node = node.clone();
        let pulls = self.0.clone();
        let sources = [member.info.node_id.clone()];
        task::spawn(async move {
            let results = node.replicator.pull_differences(&sources, &slots).await;
            let has_states = results.into_iter().all(|(_, pulled)| pulled == Pulled::All);
            let has_all = has_states && node.ownership.fetch_bytes_from(&sources[0], &slots).await;
            pulls.lock().insert(voter_id, Pull::Done(if has_all { slots } else { SlotSet::new() }));
        });
        false
    }
}
