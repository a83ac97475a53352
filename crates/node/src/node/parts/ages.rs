//! What the other hosts say of the age of this host's snapshot.

use std::collections::BTreeMap;

use kv_net::wire::message::Standing;
use kv_store::record::Stamp;

/// A smaller error, in milliseconds, is not worth reading the file again.
const TOLERANCE_MS: i64 = 2_000;

/// A host that does not know the age has left all of its stop out. Only the delay of a meeting is no error then.
const DELAY_MS: i64 = 250;

/// By how many milliseconds the TTLs of this host's snapshot are ahead of the time of other hosts.
#[derive(Default)]
pub struct Opinions {
    /// By node id: the hosts that have loaded a snapshot too, and know its age.
    of_snapshots: BTreeMap<String, i64>,
    /// The hosts that follow a running cluster have one time. This host may make it jump, so the earliest counts.
    of_cluster: Option<i64>,
}

impl Opinions {
    /// Takes what a meeting tells. `aged_to` is the present by this host's TTLs.
    pub fn note(&mut self, node_id: &str, aged_to: Stamp, theirs: &Standing) {
        let ahead_of = |stamp: Stamp| aged_to.wall_ms() as i64 - stamp.wall_ms() as i64;
        if theirs.followed != Stamp::NONE && theirs.now != Stamp::NONE {
            self.of_cluster = self.of_cluster.max(Some(ahead_of(theirs.now)));
        } else if theirs.aged_to != Stamp::NONE {
            self.of_snapshots.insert(node_id.to_owned(), ahead_of(theirs.aged_to));
        }
    }

    /// The error of this host in milliseconds: the median of all opinions, and of two the one that expires fewer keys.
    /// `None`: it is within the tolerance.
    pub fn ahead_ms(&self, is_age_unknown: bool) -> Option<i64> {
        let own = (!is_age_unknown).then_some(0);
        let mut all: Vec<i64> = self.of_snapshots.values().copied().chain(self.of_cluster).chain(own).collect();
        all.sort_unstable();
        let tolerance_ms = if is_age_unknown { DELAY_MS } else { TOLERANCE_MS };
        all.get(all.len() / 2).copied().filter(|ahead_ms| ahead_ms.abs() > tolerance_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Stamp = Stamp::at_ms(1_000_000);

    /// The other hosts are behind this one by so many seconds.
    fn ahead_s(of_snapshots: &[i64], of_cluster: &[i64], is_age_unknown: bool) -> Option<i64> {
        let stamp = |behind_s: &i64| Stamp::at_ms(NOW.wall_ms().saturating_add_signed(-1_000 * behind_s));
        let waiting = of_snapshots.iter().map(|it| Standing { aged_to: stamp(it), ..Standing::default() });
        let running = of_cluster.iter().map(|it| Standing { now: stamp(it), followed: NOW, ..Standing::default() });
        let mut opinions = Opinions::default();
        waiting.chain(running).zip(0..).for_each(|(theirs, at)| opinions.note(&format!("web{at}"), NOW, &theirs));
        opinions.ahead_ms(is_age_unknown).map(|ahead_ms| ahead_ms / 1_000)
    }

    #[test]
    fn the_majority_decides_and_of_two_the_younger_age() {
        assert_eq!([ahead_s(&[300, 300], &[], false), ahead_s(&[-300, -300], &[], false)], [Some(300), Some(-300)]);
        assert_eq!([ahead_s(&[300, 1], &[], false), ahead_s(&[-300, -1], &[], false)], [None; 2]);
        assert_eq!([ahead_s(&[300], &[], false), ahead_s(&[-300], &[], false)], [Some(300), None]);
    }

    #[test]
    fn a_running_cluster_has_one_opinion_and_a_clock_before_the_snapshot_has_none() {
        assert_eq!([ahead_s(&[], &[300; 3], false), ahead_s(&[], &[-300; 3], false)], [Some(300), None]);
        assert_eq!([ahead_s(&[-300], &[], true), ahead_s(&[], &[], true)], [Some(-300), None]);
        assert_eq!(ahead_s(&[], &[-1], true), Some(-1));
    }
}
