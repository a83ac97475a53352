//! What a node remembers between the exchanges of its standing.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use kv_net::dataplane::Peer;
use kv_store::record::Stamp;

use super::ages::Opinions;
use crate::lease::LEASE_MS;

/// Monotonic clocks drift apart by at most one part in this many.
pub const DRIFT: u64 = 5_000;

/// Two running hosts with the lease have followed the cluster equally far, within so many milliseconds.
const FOLLOWED_WITHIN_MS: u64 = LEASE_MS + 500;

/// Times are coarse monotonic milliseconds.
#[derive(Default)]
pub struct Meetings {
    /// When the host last held the lease, or pulled from hosts that do.
    pub following_ms: Option<u64>,
    /// A time, and what the clock of stamps showed then. A quorum has vouched for the host since.
    pub reading: Option<(u64, Stamp)>,
    /// A later one, which waits for that.
    pub next_reading: Option<(u64, Stamp)>,
    /// When this node last met the other side of a failover, or lacked keys.
    pub merging_ms: u64,
    /// Until the sides of a cut have each other's keys again: up to which stamp this host had all. [`Stamp::NONE`]: unknown.
    pub synced_before_cut: Option<Stamp>,
    /// It had no lease at the end of that cut, or only that of a failover.
    pub was_without_quorum: bool,
    /// The host is behind one that has no keys, and has neither followed nor dropped its copies since.
    pub awaits_verdict: bool,
    /// The host is behind, and its clock has stood still.
    pub has_lost_time: bool,
    /// The host is behind, and has had a lease of its own since it lost the others at this stamp.
    pub alone_since: Option<Stamp>,
    /// The host with the keys that has last shown this one to be behind.
    pub judge: Option<String>,
    /// The highest cluster time of such hosts since the last drop. Gossip may not have reported them yet.
    pub time_of_judges: Option<u64>,
    /// What the other hosts say of the age of this one's snapshot.
    pub ages: Opinions,
    /// The nodes that held the lease at their last meeting with this one.
    pub following: BTreeSet<String>,
    /// While this host is new: a time, and up to which stamp its sources had followed the cluster then.
    pub sources: Option<(u64, Stamp)>,
    /// By node id: when it was last asked.
    pub asked_ms: BTreeMap<String, u64>,
    /// By the origin of a member's segment: a time, and what its monotonic clock showed then.
    pub clocks: BTreeMap<u64, (u64, u64)>,
}

/// The connections that this node serves.
#[derive(Default)]
pub struct Inbound {
    /// Their streams, in the order of their hellos. Each has the id of the node that has dialled it. `None`: a PHP process has.
    pub current: Vec<(u64, Option<String>)>,
    /// Their requests may be from before a pause of this host, or from before the peer has dropped its copies.
    pub outdated: BTreeSet<u64>,
}

impl Inbound {
    /// All connections are closed at their next request.
    pub fn outdate_all(&mut self) {
        self.outdated.extend(self.current.iter().map(|(stream, _)| stream));
    }

    /// The connections that the node of `peer` has dialled before this one are closed at their next request.
    pub fn outdate_older(&mut self, peer: &Peer) {
        let of_peer = self.current.iter().filter(|(_, node_id)| node_id.as_ref() == Some(&peer.node_id));
        self.outdated.extend(of_peer.map(|(stream, _)| *stream).take_while(|stream| *stream != peer.stream));
    }
}

impl Meetings {
    /// That host has shown this one to be behind.
    pub fn note_judge(&mut self, node_id: &str, cluster_time: u64) {
        self.judge = Some(node_id.to_owned());
        self.time_of_judges = self.time_of_judges.max(Some(cluster_time));
    }

    /// By how many milliseconds more than this host's the clock of `origin` has run since it was noted, less their drift.
    /// `None`: it was not noted.
    pub fn lag_ms(&self, origin: u64, now_ms: u64, theirs_ms: u64) -> Option<i64> {
        let (before_ms, theirs_before_ms) = self.clocks.get(&origin)?;
        let (own_ms, their_ms) = (now_ms.saturating_sub(*before_ms), theirs_ms.saturating_sub(*theirs_before_ms));
        let lag_ms = own_ms.abs_diff(their_ms).saturating_sub(own_ms / DRIFT).min(i64::MAX as u64) as i64;
        Some(if their_ms > own_ms { lag_ms } else { -lag_ms })
    }

    /// How far a source with the lease has `followed`, beside the earlier ones. The lesser has stood still with its clocks,
    /// so its TTLs are too long. A new host knows no clocks, and has only this to tell.
    pub fn compare_source(&mut self, now_ms: u64, followed: Stamp) -> Ordering {
        let expected = self.sources.map_or(followed, |(at_ms, stamp)| stamp.plus_ms(now_ms.saturating_sub(at_ms)));
        if expected.ms_since(followed) > FOLLOWED_WITHIN_MS {
            return Ordering::Less;
        }
        self.sources = Some((now_ms, followed));
        if followed.ms_since(expected) > FOLLOWED_WITHIN_MS { Ordering::Greater } else { Ordering::Equal }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_what_drift_cannot_explain() {
        let meetings = Meetings { clocks: [(7, (1_000, 900_000))].into(), ..Meetings::default() };
        let hour_ms = 3_600_000;
        let lag_ms = |own_ms: u64, their_ms: u64| meetings.lag_ms(7, 1_000 + own_ms, 900_000 + their_ms).unwrap();
        assert_eq!([lag_ms(0, 9_000), lag_ms(hour_ms, hour_ms + 700), lag_ms(hour_ms, 0)], [9_000, 0, -3_599_280]);
        assert_eq!(meetings.lag_ms(8, 0, 9_000), None);
    }

    #[test]
    fn a_source_that_has_stood_still_is_found_in_either_order() {
        let (paused, running) = (Stamp::at_ms(2_000), Stamp::at_ms(9_000));
        let mut meetings = Meetings::default();
        let orders = [paused, running, paused, running].map(|followed| meetings.compare_source(100, followed));
        assert_eq!(orders, [Ordering::Equal, Ordering::Greater, Ordering::Less, Ordering::Equal]);
        assert_eq!(meetings.compare_source(10_100, running.plus_ms(9_000)), Ordering::Equal);
    }
}
