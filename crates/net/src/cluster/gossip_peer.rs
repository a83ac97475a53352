//! The types that describe nodes as gossip reports them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use kv_store::named_enum;

use super::vote::{Vote, Voter};

named_enum! {
    /// What a node tells the others of its life cycle.
    #[derive(Default, Hash)]
    pub enum Phase {
        /// Is to own no slots for now.
        #[default]
        Joining = "joining",
        /// Owns slots, if it is not a client.
        Ready = "ready",
        /// In a graceful leave; hands its slots over.
        Leaving = "leaving",
        /// Has left gracefully, and the other members know which requests it applied.
        Gone = "gone",
    }
    /// The word that is published.
    pub fn as_str;
}

impl Phase {
    /// Whether the node is leaving or has left.
    pub fn leaves(self) -> bool {
        matches!(self, Self::Leaving | Self::Gone)
    }
}

/// The identity of a node. It stays the same while the node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its name, which it keeps over restarts.
    pub node_id: String,
    /// Its start time in nanoseconds. A restart of the node changes it; a restart of its gossip does not.
    pub generation: u64,
    /// Where peers reach it, over UDP and TCP.
    pub address: SocketAddr,
    /// It never owns slots.
    pub client: bool,
    /// The origin of its segment.
    pub origin: u64,
    /// The [id](super::new_voter_id) of the first node that has kept its vote in this segment.
    pub voter_id: u64,
    /// Its protocol version.
    pub protocol: u16,
}

impl NodeInfo {
    /// The node as it stands in a voter set.
    pub fn voter(&self) -> Voter {
        Voter { node_id: self.node_id.clone(), id: self.voter_id }
    }
}

/// The gossiped state of one other node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipPeer {
    /// Its identity.
    pub info: NodeInfo,
    /// Its phase.
    pub phase: Phase,
    /// Whether the failure detector considers it alive.
    pub live: bool,
    /// The small numbers it publishes, by name.
    pub numbers: Arc<BTreeMap<String, u64>>,
    /// Its voter set. It is empty if the node's protocol is not compatible.
    pub vote: Arc<Vote>,
}

impl GossipPeer {
    /// Of two generations at one address, the higher rank counts before the later start. A clock that was set back makes
    /// a restart look older, and gossip reports a node live for a second after it has left.
    pub fn liveness_rank(&self) -> u8 {
        let has_ended = self.vote.left.contains(&self.info.voter());
        match self.phase {
            _ if !self.live => 0,
            _ if has_ended => 1,
            Phase::Gone => 2,
            Phase::Leaving => 3,
            Phase::Joining | Phase::Ready => 4,
        }
    }
}

/// The gossip state at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GossipState {
    /// The other nodes, sorted by node id and then newest generation first. A node id appears once for each address,
    /// with its newest live generation there, or its newest if none is live.
    pub peers: Vec<GossipPeer>,
    /// Live nodes with this node's own id but another address or another generation. One for each address.
    pub namesakes: Vec<GossipPeer>,
    /// Whether every seed is known to be this node itself (also: there is no seed).
    pub seeds_are_me: bool,
    /// Whether a seed is silent: its name has not resolved, or no live node has its address.
    pub seeds_silent: bool,
    /// How many of the seeds' addresses are heard, or are this node's.
    pub seeds_heard: SeedsHeard,
}

/// The part of the seeds that a node hears. Of two groups of hosts with the same seeds, at least one hears few.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SeedsHeard {
    /// More than half, or there are none.
    #[default]
    Most,
    /// Half, with the lowest address among them.
    Half,
    /// Fewer.
    Few,
}

impl SeedsHeard {
    /// `are_heard` has each seed, the lowest address first.
    pub fn of(are_heard: &[bool]) -> Self {
        let twice = 2 * are_heard.iter().filter(|is_heard| **is_heard).count();
        match are_heard.first() {
            Some(true) if twice == are_heard.len() => Self::Half,
            Some(_) if twice <= are_heard.len() => Self::Few,
            _ => Self::Most,
        }
    }
}
