//! Keeps counters unfolded while a node is absent whose increments have no floor. See `docs/design/folding.md`.
//!
//! web3 is cut off and fails over, while all other hosts are restarted. Their new nodes have never seen web3. If they
//! folded, web3 would return and add the old shares to the new one. So a node passes its wait on when it ends.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use kv_net::cluster::membership::remember_ms;
use kv_net::cluster::{GossipState, View};

use crate::node::parts::Node;
use crate::node::parts::gossip_numbers::FOLDS_WAIT_UNTIL;

/// The wait lasts so many times as long as a node is remembered: 80 minutes.
const WAIT_FACTOR: u64 = 8;

/// All times are wall-clock milliseconds, because other hosts read them.
pub struct FoldWait {
    /// The end of the wait for each node that this one has seen go. Its return ends that wait.
    own: BTreeMap<String, u64>,
    /// The end of the waits of nodes that have ended.
    inherited_ms: u64,
}

impl FoldWait {
    /// Continues the wait of the segment's previous node.
    pub fn new(node: &Node) -> Self {
        Self { own: BTreeMap::new(), inherited_ms: node.segment.annex().folds_wait_until_ms.load(Relaxed) }
    }

    /// Writes the end of all waits into the segment.
    pub fn follow(&mut self, node: &Node, view: &View, gossip_state: &GossipState) {
        let now_ms = node.store.clock().wall_ms();
        let latest_ms = now_ms + WAIT_FACTOR * remember_ms();
        let has_failover = node.config.two_host_failover || node.config.failover_after_s != 0;
        for (peer, _) in node.membership.lock().out_of_view().filter(|(peer, _)| !peer.phase.leaves()) {
            if has_failover && !peer.info.client {
                self.own.entry(peer.info.node_id.clone()).or_insert(latest_ms);
            }
        }
        self.own.retain(|node_id, until_ms| view.member(node_id).is_none() && now_ms < *until_ms);

        let ended = gossip_state.peers.iter().filter(|peer| peer.phase.leaves() || !peer.live);
        let passed_on = ended.filter_map(|peer| peer.numbers.get(FOLDS_WAIT_UNTIL).copied());
        self.inherited_ms = passed_on.fold(self.inherited_ms, u64::max).min(latest_ms);

        let until_ms = self.own.values().copied().fold(self.inherited_ms, u64::max);
        node.segment.annex().folds_wait_until_ms.store(if now_ms < until_ms { until_ms } else { 0 }, Relaxed);
    }
}
