//! The designs for confirming a write, and what each survives. Checks the table of `docs/design/witnesses.md`.

use std::collections::BTreeSet;

use kv_net::cluster::{Voter, Voters};
use kv_store::zone::Zone;

use crate::ranking::ranking;

/// The random thirds that die, for each figure.
const DRAWS: usize = 4_000;

/// The slots that are looked at. Every build has so many.
const SLOTS: u16 = 128;

const DESIGNS: [Design; 4] = [Design::Majority, Design::Core(3), Design::Core(5), Design::FixedWitnesses];
const SIZES: [usize; 5] = [6, 9, 18, 30, 100];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Design {
    /// All hosts vote, and a quorum confirms.
    Majority,
    /// So many hosts vote, and a quorum of them confirms. It also replaces a dead one.
    Core(usize),
    FixedWitnesses,
}

impl Design {
    pub fn voters(self, hosts: &[Voter]) -> BTreeSet<Voter> {
        hosts.iter().take(if let Self::Core(size) = self { size } else { hosts.len() }).cloned().collect()
    }

    pub fn confirms(self, voters: &Voters, slot: u16, has_it: impl Fn(&str) -> bool) -> bool {
        voters.confirm(slot, has_it, |_| self == Self::FixedWitnesses)
    }

    pub fn flags(self, voters: &Voters, slot: u16, unheard: &BTreeSet<Voter>) -> bool {
        self == Self::FixedWitnesses && voters.may_hide_write(slot, unheard)
    }

    /// How many other hosts an owner awaits at most.
    fn awaited(self, hosts: &[Voter]) -> usize {
        let voters: Voters = self.voters(hosts).into_iter().collect();
        let fixed = voters.fixed_witnesses(0).next().filter(|_| self == Self::FixedWitnesses);
        let mut asked: Vec<String> =
            fixed.map_or(vec![hosts[hosts.len() - 1].node_id.clone()], |it| it.map(String::from).into());
        let others: Vec<String> = voters.names().into_iter().rev().filter(|it| !asked.contains(it)).collect();
        asked.extend(others);
        let is_enough = |last: &usize| self.confirms(&voters, 0, |voter| asked[..=*last].iter().any(|it| it == voter));
        (0..asked.len()).find(is_enough).expect("all voters confirm")
    }

    /// The percentages of the `losses` that stop the cluster, and that flag a slot. They take the slots in turn.
    fn damage(self, hosts: &[Voter], losses: &[BTreeSet<Voter>]) -> (f64, f64) {
        let voters: Voters = self.voters(hosts).into_iter().collect();
        let stops = losses.iter().filter(|dead| !voters.is_quorum(|voter| dead.iter().all(|it| it.node_id != voter)));
        let flags = losses.iter().zip((0..SLOTS).cycle()).filter(|(dead, slot)| self.flags(&voters, *slot, dead));
        let percent = |count: usize| 100.0 * count as f64 / losses.len() as f64;
        (percent(stops.count()), percent(flags.count()))
    }
}

/// The hosts are in the zones in turn.
pub fn hosts(count: usize, zones: usize) -> Vec<Voter> {
    (0..count)
        .map(|at| Voter { node_id: format!("web{at:02}"), id: Zone(1 + (at % zones) as u16).voter_id(1) })
        .collect()
}

fn random_third(hosts: &[Voter], draw: usize) -> BTreeSet<Voter> {
    let names: Vec<String> = (0..hosts.len()).map(|at| format!("{draw}/{at}")).collect();
    // Placement shuffles alike on every platform.
    let order = ranking(0, &names.iter().map(String::as_str).collect::<Vec<_>>());
    order[..hosts.len() / 3].iter().map(|at| hosts[*at].clone()).collect()
}

#[test]
fn the_design_page_says_what_a_random_third_of_the_hosts_takes_with_it() {
    let row = |size: usize| {
        let hosts = hosts(size, 1);
        let losses: Vec<_> = (0..DRAWS).map(|draw| random_third(&hosts, draw)).collect();
        let cells = DESIGNS.map(|design| {
            let (stops, flags) = design.damage(&hosts, &losses);
            format!("{} / {stops:.0}% / {flags:.0}%", design.awaited(&hosts))
        });
        format!("| {size} | {} |\n", cells.join(" | "))
    };
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/design/witnesses.md"));
    let table = SIZES.map(row).concat();
    assert!(page.expect("the page").contains(&table), "the table should be:\n{table}");
}

#[test]
fn each_design_survives_one_of_three_zones_without_a_flag() {
    for hosts in SIZES.map(|size| hosts(size, 3)) {
        let zones = (0..3).map(|zone| hosts.iter().skip(zone).step_by(3).cloned().collect());
        let losses: Vec<BTreeSet<Voter>> = zones.flat_map(|zone| vec![zone; SLOTS.into()]).collect();
        assert_eq!(DESIGNS.map(|design| design.damage(&hosts, &losses)), [(0.0, 0.0); 4], "{} hosts", hosts.len());
    }
}
