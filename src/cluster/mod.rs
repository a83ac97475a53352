//! Membership: the nodes of the cluster, their liveness, and the quorum.
//!
//! [`gossip`] runs chitchat over UDP and reports the peers as a [`Snapshot`]; [`membership`] turns snapshots and the
//! results of TCP pings into the [`View`] that placement and quorum are computed from. The latter is pure.

mod election;
pub mod gossip;
mod handle;
pub mod membership;
mod peer;
mod quorum;
mod schema;
mod seeds;
mod transport;
mod vote;

pub use gossip::{Gossip, GossipConfig};
pub use handle::GossipHandle;
pub use membership::{Member, Membership, View};
pub use peer::{GossipPeer, NodeInfo, Phase, Snapshot};
pub use quorum::Voters;
pub use schema::parse_peer;
pub use seeds::names_others;
pub use transport::{GossipStats, bind, is_message};
pub use vote::Vote;
