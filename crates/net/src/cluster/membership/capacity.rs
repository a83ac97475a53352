//! Keeps a cluster within the nodes that a host's table can hold. All nodes refuse the same ones: the newest.

use std::collections::{BTreeMap, BTreeSet};

use kv_store::config::testing_number;

use super::Membership;
use crate::cluster::{GossipState, Phase};

/// Most nodes of a cluster, clients included. The table has 16 more cells, for dead owners.
const NODES_MAX: usize = kv_store::segment::table::MEMBERS_MAX - 16;

/// [`NODES_MAX`], unless a test overrides it.
pub(super) fn nodes_max() -> usize {
    testing_number("EPHPM_KV_TEST_NODES_MAX").map_or(NODES_MAX, |nodes| nodes as usize)
}

impl Membership {
    /// The node ids of the joining nodes that have no room. This node may be one of them.
    pub(super) fn surplus(&self, gossip_state: &GossipState) -> BTreeSet<String> {
        if gossip_state.peers.len() < self.nodes_max {
            return BTreeSet::new();
        }
        let voters = self.voters().names();
        let live = gossip_state.peers.iter().filter(|peer| peer.live).map(|peer| (&peer.info, peer.phase));
        let nodes: BTreeMap<_, _> = live.chain([(&self.me, self.phase)]).map(|it| (&it.0.node_id, it)).collect();
        let new: BTreeSet<_> = nodes
            .values()
            .filter(|(info, phase)| *phase == Phase::Joining && !voters.contains(&info.node_id))
            .map(|(info, _)| (info.generation, &info.node_id))
            .collect();
        let too_many = nodes.len().saturating_sub(self.nodes_max);
        new.into_iter().rev().take(too_many).map(|(_, node_id)| node_id.clone()).collect()
    }
}
