//! Names the hosts whose wall clocks are far from the others'. Only operators use the result.
//!
//! Each node gossips a reading of its clock at every check. The receiver lets that reading run on from its arrival. A
//! reading can be old when it arrives, as after a start, a pause or a partition, and its host then seems to be behind.
//! The next reading corrects that. So a verdict changes only when several checks in a row contradict it.

use std::collections::BTreeMap;

use kv_net::cluster::{GossipHandle, GossipState, Member, View};
use kv_store::snapshot::NOTICE;

use crate::node::parts::Node;
use crate::node::parts::gossip_numbers::peer_of;

/// Gossip key: the node's wall clock at its last check, in milliseconds since 1970. Release 0.4.0 has none.
const WALL_CLOCK: &str = "clock";

/// The gossip rounds between two checks: 5 s by default. A reading reaches all hosts in far fewer.
const CHECK_ROUNDS: u64 = 50;

/// The checks in a row that change a verdict. Every host that runs sends a new reading between the first and the last.
const CHECKS_TO_CHANGE: u8 = 3;

/// A clock is far beyond the first offset, and stays so beyond the second. Otherwise delays would make it flap.
const FAR_MS: u64 = 10_000;
const STILL_FAR_MS: u64 = 8_000;

/// What this node knows of the clocks of all hosts.
#[derive(Default)]
pub struct WallClocks {
    /// The other hosts that gossip reports live, by node id.
    readings: BTreeMap<String, Reading>,
    verdicts: Verdicts,
    /// In milliseconds since boot.
    check_at_ms: u64,
}

struct Reading {
    wall_ms: u64,
    /// In milliseconds since boot, so that a step of this host's own clock moves no other.
    arrived_ms: u64,
}

/// A host's wall clock at the moment of a check.
struct HostClock<'a> {
    node_id: &'a str,
    is_member: bool,
    wall_ms: u64,
}

impl WallClocks {
    /// Call it in each round.
    pub async fn follow(&mut self, node: &Node, gossip: &dyn GossipHandle, view: &View, gossip_state: &GossipState) {
        let clock = node.store.clock();
        let wall_ms = clock.wall_ms();
        let now_ms = clock.since_boot_ms();
        let read = |host: &Member| {
            let wall_ms = *peer_of(gossip_state, host).filter(|peer| peer.live)?.numbers.get(WALL_CLOCK)?;
            let known = self.readings.remove(&host.info.node_id).filter(|last| last.wall_ms == wall_ms);
            Some((host.info.node_id.clone(), known.unwrap_or(Reading { wall_ms, arrived_ms: now_ms })))
        };
        self.readings = view.others().filter_map(read).collect();
        if now_ms < self.check_at_ms {
            return;
        }
        self.check_at_ms = now_ms + CHECK_ROUNDS * node.config.gossip_interval_ms;
        let run_on = |reading: &Reading| reading.wall_ms.saturating_add(now_ms - reading.arrived_ms);
        let hosts = view.members.iter().filter_map(|host| {
            let node_id = host.info.node_id.as_str();
            let wall_ms = if host.is_me { wall_ms } else { run_on(self.readings.get(node_id)?) };
            Some(HostClock { node_id, is_member: !host.info.client, wall_ms })
        });
        for (node_id, offset_ms) in self.verdicts.check(&hosts.collect::<Vec<_>>()) {
            match offset_ms.map(seconds) {
                Some(ahead_s) => tracing::warn!(node_id, ahead_s, "a host's clock is far from the others'"),
                None => tracing::info!(target: NOTICE, node_id, "a host's clock is no longer far from the others'"),
            }
        }
        // The own sample shows that the comparison runs.
        let mut offsets = BTreeMap::from([(node.me.node_id.as_str(), 0)]);
        offsets.extend(self.verdicts.far());
        node.segment.appendix().clock_offsets.set(offsets);
        gossip.set_number(WALL_CLOCK, wall_ms).await;
    }
}

fn seconds(ms: i64) -> i64 {
    (ms as f64 / 1e3).round() as i64
}

/// How far each host is ahead of the members' median. Of two middle clocks the farther one counts: if half of the
/// members disagree with the other half, any of them may be wrong.
fn offsets_ms<'a>(hosts: &[HostClock<'a>]) -> BTreeMap<&'a str, i64> {
    let mut clocks: Vec<u64> = hosts.iter().filter(|host| host.is_member).map(|host| host.wall_ms).collect();
    clocks.sort_unstable();
    let middle = &clocks[clocks.len().saturating_sub(1) / 2..clocks.len().min(clocks.len() / 2 + 1)];
    let offset = |host: &HostClock<'a>| {
        let offsets = middle.iter().map(|median| host.wall_ms.wrapping_sub(*median) as i64);
        Some((host.node_id, offsets.max_by_key(|offset| offset.unsigned_abs())?))
    };
    hosts.iter().filter_map(offset).collect()
}

/// By node id: the hosts whose clocks are far, or have just seemed so.
#[derive(Default)]
struct Verdicts(BTreeMap<String, Verdict>);

#[derive(Default)]
struct Verdict {
    /// `None`: the clock is not far.
    offset_ms: Option<i64>,
    /// The checks in a row that have said otherwise.
    contradictions: u8,
}

impl Verdicts {
    /// Returns the verdicts that have changed. A clock that is not among `hosts` is unknown, and so not far.
    fn check(&mut self, hosts: &[HostClock<'_>]) -> Vec<(String, Option<i64>)> {
        let offsets = offsets_ms(hosts);
        let mut changes = Vec::new();
        for node_id in offsets.keys() {
            self.0.entry(node_id.to_string()).or_default();
        }
        self.0.retain(|node_id, verdict| {
            let bound_ms = if verdict.offset_ms.is_some() { STILL_FAR_MS } else { FAR_MS };
            let offset_ms = offsets.get(node_id.as_str()).copied().filter(|ms| ms.unsigned_abs() > bound_ms);
            let differs = offset_ms.is_some() != verdict.offset_ms.is_some();
            if differs && verdict.contradictions + 1 < CHECKS_TO_CHANGE {
                verdict.contradictions += 1;
                return true;
            }
            changes.extend(differs.then(|| (node_id.clone(), offset_ms)));
            *verdict = Verdict { offset_ms, contradictions: 0 };
            offset_ms.is_some()
        });
        changes
    }

    /// The hosts whose clocks are far, with their offsets in seconds.
    fn far(&self) -> impl Iterator<Item = (&str, i64)> {
        self.0.iter().filter_map(|(node_id, verdict)| Some((node_id.as_str(), seconds(verdict.offset_ms?))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members a, b and so on, with these clocks in seconds.
    fn members(clocks_s: &[u64]) -> Vec<HostClock<'static>> {
        let named = ["a", "b", "c", "d"].into_iter().zip(clocks_s);
        named.map(|(node_id, s)| HostClock { node_id, is_member: true, wall_ms: s * 1_000 }).collect()
    }

    #[test]
    fn an_offset_is_from_the_median_of_the_members() {
        let offsets = |hosts: &[HostClock<'_>]| offsets_ms(hosts).into_values().map(seconds).collect::<Vec<_>>();
        assert_eq!(offsets(&members(&[100])), [0]);
        assert_eq!(offsets(&members(&[100, 112])), [-12, 12]);
        assert_eq!(offsets(&members(&[100, 0, 101])), [0, -100, 1]);
        assert_eq!(offsets(&members(&[100, 100, 400, 100])), [0, 0, 300, 0]);
        let mut hosts = members(&[100, 400, 400]);
        hosts[1..].iter_mut().for_each(|host| host.is_member = false);
        assert_eq!(offsets(&hosts), [0, 300, 300]);
        assert_eq!(offsets(&hosts[1..]), [0; 0], "clients have no median");
    }

    #[test]
    fn late_readings_neither_begin_nor_end_an_episode() {
        let mut verdicts = Verdicts::default();
        let mut changes = |clocks_of_c: &[u64]| -> Vec<_> {
            clocks_of_c.iter().flat_map(|c| verdicts.check(&members(&[100, 100, *c]))).collect()
        };
        assert_eq!(changes(&[40, 40, 100, 40, 40, 110, 110, 110]), []);
        assert_eq!(changes(&[111, 111, 111]), [("c".to_owned(), Some(11_000))]);
        assert_eq!(changes(&[100, 100, 111, 109, 109, 109, 400]), []);
        assert_eq!(changes(&[100, 100, 100, 100]), [("c".to_owned(), None)]);
    }

    #[test]
    fn an_episode_ends_when_its_host_is_gone() {
        let mut verdicts = Verdicts::default();
        (0..CHECKS_TO_CHANGE).for_each(|_| _ = verdicts.check(&members(&[100, 100, 40])));
        assert!(verdicts.far().eq([("c", -60)]));
        (0..CHECKS_TO_CHANGE).for_each(|_| _ = verdicts.check(&members(&[100, 100])));
        assert!(verdicts.0.is_empty());
    }
}
