//! Defines and parses the keys that a node publishes in gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::gossip_peer::{GossipPeer, NodeInfo, Phase};
use super::short_vote::VoteReader;
use crate::wire::hello::is_compatible;

/// A [`Phase`].
pub(super) const PHASE: &str = "phase";
/// [`CLIENT`] or [`MEMBER`].
pub(super) const ROLE: &str = "role";
/// The origin of the segment, in hexadecimal.
pub(super) const ORIGIN: &str = "origin";
/// The protocol version.
pub(super) const PROTOCOL: &str = "protocol";
/// Release 0.4.0 has its version here, and a lower one in [`PROTOCOL`].
const SPEAKS: &str = "speaks";
/// The node's start time in nanoseconds.
pub(super) const GENERATION: &str = "generation";
/// The voter id, in hexadecimal.
pub(super) const VOTER_ID: &str = "voter";
/// The prefix of the next two.
pub(super) const ANY_VOTE: &str = "vote.";
/// A whole [`Vote`](super::Vote).
pub(super) const VOTE: &str = "vote.2";
/// A [short vote](super::short_vote).
pub(super) const SHORT_VOTE: &str = "vote.3";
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
    parse_peer_with(&mut VoteReader::default(), node_id, address, live, values)
}

/// Like [`parse_peer`], with a reader that may know the vote already.
pub(super) fn parse_peer_with<'a>(
    votes: &mut VoteReader,
    node_id: &str,
    address: SocketAddr,
    live: bool,
    values: impl Iterator<Item = (&'a str, &'a str)>,
) -> Option<GossipPeer> {
    let (mut generation, mut phase, mut client, mut origin, mut protocol) = (None, None, None, None, None);
    let (mut numbers, mut vote, mut short, mut voter_id) = (BTreeMap::new(), None, None, None);
    for (name, value) in values {
        match name {
            PHASE => phase = Phase::parse(value),
            ROLE => client = Some(value == CLIENT),
            ORIGIN => origin = u64::from_str_radix(value, 16).ok(),
            PROTOCOL | SPEAKS => protocol = protocol.max(value.parse().ok()),
            VOTER_ID => voter_id = u64::from_str_radix(value, 16).ok(),
            VOTE => vote = Some(value),
            SHORT_VOTE => short = Some(value),
            GENERATION => generation = value.parse().ok(),
            _ => {
                if let (Some(name), Ok(value)) = (name.strip_prefix(NUMBER), value.parse()) {
                    numbers.insert(name.to_owned(), value);
                }
            }
        }
    }
    // A key that changes moves to the end. So the phase can arrive before the vote, if a message is full.
    let (voter_id, vote) =
        if is_compatible(protocol?) { (voter_id?, votes.read(vote?, short?)?) } else { (0, Arc::default()) };
    Some(GossipPeer {
        info: NodeInfo {
            node_id: node_id.to_owned(),
            generation: generation?,
            address,
            client: client?,
            origin: origin?,
            voter_id,
            protocol: protocol?,
        },
        phase: phase?,
        live,
        numbers: numbers.into(),
        vote,
    })
}
