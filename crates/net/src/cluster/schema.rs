//! Defines and parses the keys that a node publishes in gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::gossip_peer::{GossipPeer, NodeInfo, Phase};
use super::vote::Vote;

/// A [`Phase`].
pub(super) const PHASE: &str = "phase";
/// [`CLIENT`] or [`MEMBER`].
pub(super) const ROLE: &str = "role";
/// The origin of the segment, in hexadecimal.
pub(super) const ORIGIN: &str = "origin";
/// The protocol version.
pub(super) const PROTOCOL: &str = "protocol";
/// The node's start time in nanoseconds.
pub(super) const GENERATION: &str = "generation";
/// A [`Vote`].
pub(super) const VOTE: &str = "vote";
/// The prefix of a number's name.
pub(super) const NUMBER: &str = "n.";
pub(super) const CLIENT: &str = "client";
pub(super) const MEMBER: &str = "member";

/// Parses the keys and values that a node published. `None`: a required key has not arrived yet, or is invalid.
pub fn parse_peer<'a>(
    node_id: &str,
    address: SocketAddr,
    live: bool,
    values: impl Iterator<Item = (&'a str, &'a str)>,
) -> Option<GossipPeer> {
    let (mut generation, mut phase, mut client, mut origin, mut protocol) = (None, None, None, None, None);
    let (mut numbers, mut vote) = (BTreeMap::new(), None);
    for (name, value) in values {
        match name {
            PHASE => phase = Phase::parse(value),
            ROLE => client = Some(value == CLIENT),
            ORIGIN => origin = u64::from_str_radix(value, 16).ok(),
            PROTOCOL => protocol = value.parse().ok(),
            VOTE => vote = Vote::parse(value).map(Arc::new),
            GENERATION => generation = value.parse().ok(),
            _ => {
                if let (Some(name), Ok(value)) = (name.strip_prefix(NUMBER), value.parse()) {
                    numbers.insert(name.to_owned(), value);
                }
            }
        }
    }
    Some(GossipPeer {
        info: NodeInfo {
            node_id: node_id.to_owned(),
            generation: generation?,
            address,
            client: client?,
            origin: origin?,
            protocol: protocol?,
        },
        phase: phase?,
        live,
        numbers: numbers.into(),
        vote,
    })
}
