//! Tracks the nodes of the cluster, their liveness and the quorum. See `docs/design/membership.md`.
//!
//! [`gossip`] runs chitchat over UDP and reports its state as a [`GossipState`]. [`membership`] does no I/O. It turns
//! gossip states and the results of TCP pings into the [`View`], from which placement and quorum are computed.

pub mod election;
pub mod gossip;
mod gossip_peer;
mod handle;
pub mod membership;
mod quorum;
mod schema;
mod seeds;
mod short_vote;
mod transport;
mod vote;
mod voter_id;
mod voter_set;

pub use gossip::{Gossip, GossipConfig};
pub use gossip_peer::{GossipPeer, GossipState, NodeInfo, Phase, SeedsHeard};
pub use handle::GossipHandle;
pub use membership::{ABANDONS_SLOTS, BOUNDS_COPIES, Departure, Incompatible, Member, Membership, View};
pub use quorum::Voters;
pub use schema::parse_peer;
pub use seeds::{has_name, names_others};
pub use transport::{GossipStats, bind, is_message};
pub use vote::{Vote, Voter};
pub use voter_id::new_voter_id;
pub use voter_set::VoterSet;
