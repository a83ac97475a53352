//! Writes and parses the keys that a node publishes in gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::gossip_peer::{GossipPeer, NodeInfo, Phase};
use super::short_vote::VoteReader;
use crate::wire::hello::is_compatible;

/// A [`Phase`].
pub(super) const PHASE: &str = "phase";
/// [`CLIENT`] or [`MEMBER`].
const ROLE: &str = "role";
/// The origin of the segment, in hexadecimal.
const ORIGIN: &str = "origin";
/// The protocol version.
const PROTOCOL: &str = "protocol";
/// Release 0.4.0 has its version here, and a lower one in [`PROTOCOL`].
const SPEAKS: &str = "speaks";
/// The node's start time in nanoseconds.
const GENERATION: &str = "generation";
/// The voter id, in hexadecimal.
const VOTER_ID: &str = "voter";
/// The prefix of the next two.
pub(super) const ANY_VOTE: &str = "vote.";
/// A whole [`Vote`](super::Vote).
pub(super) const VOTE: &str = "vote.2";
/// A [short vote](super::short_vote).
pub(super) const SHORT_VOTE: &str = "vote.3";
/// The prefix of a number's name.
pub(super) const NUMBER: &str = "n.";
const CLIENT: &str = "client";
const MEMBER: &str = "member";

/// The keys and values with which a node begins, except its vote.
pub(super) fn first_values(me: &NodeInfo) -> impl Iterator<Item = (String, String)> {
    let values = [
        (VOTER_ID, format!("{:x}", me.voter_id)),
        (ROLE, if me.client { CLIENT } else { MEMBER }.to_owned()),
        (ORIGIN, format!("{:x}", me.origin)),
        (PROTOCOL, me.protocol.to_string()),
        (GENERATION, me.generation.to_string()),
        (PHASE, Phase::Joining.as_str().to_owned()),
    ];
    values.into_iter().map(|(key, value)| (key.to_owned(), value))
}

/// Parses the keys and values that a node published. The caller sets whether the node is live. `None`: a required key
/// has not arrived yet, or is invalid.
pub fn parse_peer<'a>(
    votes: &mut VoteReader,
    node_id: &str,
    address: SocketAddr,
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
        live: false,
        numbers: Arc::new(values.iter().filter_map(number).collect()),
        vote,
    })
}
