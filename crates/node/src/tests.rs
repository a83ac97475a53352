//! Builds views and gossip states for unit tests. Each character of a text is a node id, and this node is `a`.

use std::sync::Arc;

use kv_net::cluster::{GossipPeer, GossipState, Membership, NodeInfo, Phase, View, Vote};

pub fn info(node_id: char) -> NodeInfo {
    let (address, origin) = (([127, 0, 0, 1], node_id as u16).into(), node_id.into());
    NodeInfo { node_id: node_id.into(), generation: 1, address, client: false, origin, voter_id: 1, protocol: 3 }
}

/// These other nodes are live and ready.
pub fn gossip(others: &str) -> GossipState {
    let peer = |node_id| GossipPeer {
        info: info(node_id),
        phase: Phase::Ready,
        live: true,
        numbers: Arc::default(),
        vote: Arc::default(),
    };
    GossipState { peers: others.chars().map(peer).collect(), ..GossipState::default() }
}

/// The view of a ready member with these voters.
pub fn view(voters: &str, gossip_state: &GossipState) -> Arc<View> {
    let vote = Vote::new(1, voters.chars().map(|node_id| info(node_id).voter()).collect());
    let mut gossip_state = gossip_state.clone();
    gossip_state.peers.iter_mut().for_each(|peer| peer.vote = vote.clone().into());
    let mut membership = Membership::new(info('a'), false);
    membership.set_phase(Phase::Ready);
    membership.resume(vote);
    membership.observe(&gossip_state, 0);
    membership.view(0)
}
