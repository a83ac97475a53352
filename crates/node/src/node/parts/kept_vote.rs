//! Keeps a member's vote in its segment, so that the next node is the same voter. A node that finds none is a new one.

use std::net::SocketAddr;

use kv_net::cluster::{Vote, new_voter_id};
use kv_store::config::Config;
use kv_store::segment::Segment;
use kv_store::zone::Zone;

/// The voter id and the vote that the previous node has kept.
pub fn load(segment: &Segment) -> Option<(u64, Vote)> {
    let text = segment.annex().vote.get();
    let (voter_id, vote) = text.split_once('\n')?;
    Some((voter_id.parse().ok()?, Vote::parse(vote)?))
}

/// The voter id of a node that starts on `segment`, at this `address` and in this `generation`.
pub fn voter_id(segment: &Segment, config: &Config, address: SocketAddr, generation: u64) -> u64 {
    let zone = Zone::named(&config.zone);
    let voter_id = load(segment).map_or(new_voter_id(zone, address, generation), |(voter_id, _)| voter_id);
    // The voter has not left, so the quorum may need it.
    if Zone::of_voter(voter_id) != zone {
        tracing::warn!("this host keeps its earlier zone until a restart (ephpm_kv.zone)");
    }
    voter_id
}

/// Keeps a vote. Call it before the vote is used or published. If it does not fit, the next node is a new voter.
pub fn store(segment: &Segment, voter_id: u64, vote: &Vote) {
    if !segment.annex().vote.set(&format!("{voter_id}\n{vote}")) {
        erase(segment);
    }
}

/// Makes the next node a new voter.
pub fn erase(segment: &Segment) {
    _ = segment.annex().vote.set("");
}
