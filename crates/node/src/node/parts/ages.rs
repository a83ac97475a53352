//! What the other hosts say of the age of this host's snapshot. Times are coarse monotonic milliseconds.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kv_net::wire::message::Standing;
use kv_store::record::Stamp;
use kv_store::segment::stamps::{Age, AgeSource};

/// A smaller error, in milliseconds, is not worth reading the file again.
const TOLERANCE_MS: i64 = 2_000;

/// A host that does not know the age has left all of its stop out. Only the delay of a meeting is no error then.
const DELAY_MS: i64 = 250;

/// Each is a host's [`Standing::aged_to`] less this one's monotonic clock. A reading can only be late, so the latest counts.
#[derive(Default)]
pub struct Opinions {
    /// By node id: the hosts that have loaded a snapshot too, and know its age.
    of_snapshots: BTreeMap<String, i64>,
    /// A running cluster with another timeline than the snapshot. Wall clocks have told it its time.
    of_cluster: Option<i64>,
    /// One with the same timeline, which has run through the stop.
    settled: Option<i64>,
    /// The snapshot was corrected for a clock that was ahead.
    pub was_ahead: bool,
}

fn offset_of(stamp: Stamp, now_ms: u64) -> i64 {
    stamp.wall_ms() as i64 - now_ms as i64
}

impl Opinions {
    /// Takes what a meeting tells. `timeline` is that of the snapshot.
    pub fn note(&mut self, node_id: &str, now_ms: u64, timeline: u32, theirs: &Standing) {
        let offset = offset_of(theirs.aged_to, now_ms);
        match theirs.timeline {
            _ if theirs.aged_to == Stamp::NONE => {}
            0 => _ = self.of_snapshots.insert(node_id.to_owned(), offset),
            same if same == timeline => self.settled = self.settled.max(Some(offset)),
            _ => self.of_cluster = self.of_cluster.max(Some(offset)),
        }
    }

    /// The present, if a running cluster has settled it.
    pub fn settled(&self, now_ms: u64) -> Option<Stamp> {
        self.settled.map(|offset| Stamp::at_ms(now_ms.saturating_add_signed(offset)))
    }

    /// By how many milliseconds `age` is ahead of the settled present, or else of the median of all opinions. Of two,
    /// that is the one that expires fewer keys. `None`: it is within the tolerance.
    pub fn ahead_ms(&self, now_ms: u64, age: Age) -> Option<i64> {
        let (own, is_age_unknown) = (offset_of(age.present, now_ms), age.source == AgeSource::Unknown);
        let others = self.of_snapshots.values().copied().chain(self.of_cluster);
        let mut all: Vec<i64> = others.chain((!is_age_unknown).then_some(own)).collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        let ahead_ms = own - self.settled.or(all.get(all.len() / 2).copied())?;
        let tolerance_ms = if is_age_unknown { DELAY_MS } else { TOLERANCE_MS };
        (ahead_ms.abs() > tolerance_ms).then_some(ahead_ms)
    }
}

/// Whether a host that has no snapshot to correct takes the other's time and timeline. Of two timelines the lower one stays.
pub fn replaces(own: &Standing, theirs: &Standing) -> bool {
    let rank = |it: &Standing| (it.timeline != 0, it.is_following && it.has_keys, Reverse(it.timeline));
    let is_later = theirs.aged_to.ms_since(own.aged_to) > DELAY_MS as u64;
    theirs.timeline != 0 && (rank(theirs) > rank(own) || rank(theirs) == rank(own) && is_later)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Stamp = Stamp::at_ms(1_000_000);

    fn behind(seconds: i64) -> Standing {
        let aged_to = Stamp::at_ms(NOW.wall_ms().saturating_add_signed(-1_000 * seconds));
        Standing { aged_to, ..Standing::default() }
    }

    fn running(behind_s: i64) -> Standing {
        Standing { timeline: 5, is_following: true, has_keys: true, ..behind(behind_s) }
    }

    fn resumed(behind_s: i64) -> Standing {
        Standing { timeline: 7, ..running(behind_s) }
    }

    fn ahead_s(others: &[Standing], is_age_unknown: bool) -> Option<i64> {
        let mut opinions = Opinions::default();
        others.iter().zip(0..).for_each(|(theirs, at)| opinions.note(&format!("web{at}"), 70, 5, theirs));
        let source = if is_age_unknown { AgeSource::Unknown } else { AgeSource::WallClocks };
        opinions.ahead_ms(70, Age { present: NOW, timeline: 5, source }).map(|ahead_ms| ahead_ms / 1_000)
    }

    #[test]
    fn the_majority_decides_and_of_two_the_younger_age() {
        assert_eq!([300, -300].map(|it| ahead_s(&[behind(it); 2], false)), [Some(300), Some(-300)]);
        assert_eq!([1, -1].map(|it| ahead_s(&[behind(300 * it), behind(it)], false)), [None; 2]);
        assert_eq!([300, -300].map(|it| ahead_s(&[behind(it)], false)), [Some(300), None]);
    }

    #[test]
    fn a_resumed_cluster_has_one_opinion_and_a_clock_before_the_snapshot_has_none() {
        assert_eq!([300, -300].map(|it| ahead_s(&[resumed(it); 3], false)), [Some(300), None]);
        assert_eq!([ahead_s(&[behind(-300)], true), ahead_s(&[], true)], [Some(-300), None]);
        assert_eq!(ahead_s(&[resumed(-1)], true), Some(-1));
    }

    #[test]
    fn a_cluster_that_has_run_through_the_stop_outvotes_all_wall_clocks() {
        assert_eq!([300, -300].map(|it| ahead_s(&[behind(0), behind(0), running(it)], false)), [Some(300), Some(-300)]);
        assert_eq!(ahead_s(&[running(900), running(300)], false), Some(300));
    }

    #[test]
    fn only_a_host_with_the_lease_moves_the_time_of_another_one_and_only_forward() {
        let cut_off = |behind_s| Standing { is_following: false, ..running(behind_s) };
        let others = [running(-9), running(9), cut_off(-9), behind(-9)];
        assert_eq!(others.map(|it| replaces(&running(0), &it)), [true, false, false, false]);
        assert_eq!(others.map(|it| replaces(&cut_off(0), &it)), [true, true, true, false]);
    }

    #[test]
    fn no_other_cluster_moves_the_time_of_a_timeline() {
        assert_eq!([replaces(&running(0), &resumed(-9)), replaces(&resumed(-9), &running(0))], [false, true]);
    }
}
