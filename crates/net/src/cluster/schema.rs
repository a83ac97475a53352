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
    let values: BTreeMap<&str, &str> = values.collect();
    let text = |name: &str| values.get(name).copied();
    let hexadecimal = |name| u64::from_str_radix(text(name)?, 16).ok();
    let version = |name| text(name)?.parse::<u16>().ok();
    let number = |(name, value): (&&str, &&str)| Some((name.strip_prefix(NUMBER)?.to_owned(), value.parse().ok()?));
    let protocol = version(PROTOCOL).max(version(SPEAKS))?;
    // A key that changes moves to the end. So the phase can arrive before the vote, if a message is full.
    let (voter_id, vote) = if is_compatible(protocol) {
        (hexadecimal(VOTER_ID)?, votes.read(text(VOTE)?, text(SHORT_VOTE)?)?)
    } else {
        (0, Arc::default())
    };
    Some(GossipPeer {
        info: NodeInfo {
            node_id: node_id.to_owned(),
            generation: text(GENERATION)?.parse().ok()?,
            address,
            client: text(ROLE)? == CLIENT,
            origin: hexadecimal(ORIGIN)?,
            voter_id,
            protocol,
        },
        phase: Phase::of(text(PHASE)?)?,
        live,
        numbers: Arc::new(values.iter().filter_map(number).collect()),
        vote,
    })
}
