//! What a node remembers between the exchanges of its standing.

use std::collections::{BTreeMap, BTreeSet};

use kv_store::record::Stamp;

use super::ages::Opinions;

/// Monotonic clocks drift apart by at most one part in this many.
const DRIFT: u64 = 5_000;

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
    /// It had no lease at the end of that cut.
    pub was_without_lease: bool,
    /// The host is behind one that has no keys, and has neither followed nor dropped its copies since.
    pub awaits_verdict: bool,
    /// The host is behind, and its clock has stood still.
    pub has_lost_time: bool,
    /// The host is behind, and has had a lease of its own since it lost the others at this stamp.
    pub alone_since: Option<Stamp>,
    /// The host with the keys that has last shown this one to be behind.
    pub judge: Option<String>,
    /// What the other hosts say of the age of this one's snapshot.
    pub ages: Opinions,
    /// The nodes that held the lease at their last meeting with this one.
    pub following: BTreeSet<String>,
    /// By node id: when it was last asked.
    pub asked_ms: BTreeMap<String, u64>,
    /// By the origin of a member's segment: a time, and what its monotonic clock showed then.
    pub clocks: BTreeMap<u64, (u64, u64)>,
}

/// The connections that this node serves, by their streams.
#[derive(Default)]
pub struct Inbound {
    /// Each with the id of the node that has dialled it. `None`: a PHP process has.
    pub current: BTreeMap<u64, Option<String>>,
    /// Their requests may be from before a pause of this host, or from before the peer has dropped its copies.
    pub outdated: BTreeSet<u64>,
}

impl Inbound {
    /// These connections are closed at their next request.
    pub fn outdate(&mut self, is_old: impl Fn(u64, Option<&str>) -> bool) {
        let old = self.current.iter().filter(|(stream, node_id)| is_old(**stream, node_id.as_deref()));
        self.outdated.extend(old.map(|(stream, _)| *stream));
    }
}

impl Meetings {
    /// By how many milliseconds more than this host's the clock of `origin` has run since it was noted, less their drift.
    /// `None`: it was not noted.
    pub fn lag_ms(&self, origin: u64, now_ms: u64, theirs_ms: u64) -> Option<i64> {
        let (before_ms, theirs_before_ms) = self.clocks.get(&origin)?;
        let (own_ms, their_ms) = (now_ms.saturating_sub(*before_ms), theirs_ms.saturating_sub(*theirs_before_ms));
        let lag_ms = own_ms.abs_diff(their_ms).saturating_sub(own_ms / DRIFT).min(i64::MAX as u64) as i64;
        Some(if their_ms > own_ms { lag_ms } else { -lag_ms })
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
}
