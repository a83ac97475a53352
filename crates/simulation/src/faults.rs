//! What goes wrong in a run, and when: all of it follows from the seed.

pub mod mixed;

use super::network::HostIndex;
use super::random::Random;

/// One thing that happens to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// These directed lines pass nothing.
    Cut { lines: Vec<(HostIndex, HostIndex)>, data: bool, gossip: bool },
    /// They pass again.
    Mend { lines: Vec<(HostIndex, HostIndex)> },
    /// What stands between two hosts breaks.
    Break(HostIndex, HostIndex),
    /// Lines from and to a host are slow (again).
    Slow { place: HostIndex, delay_ms: (u64, u64) },
    /// The node does not run for a while.
    StopNode { place: HostIndex, until: u64 },
    /// Nor does anything else of its host.
    StopHost { place: HostIndex, until: u64 },
    /// The host has not run for the last `ms` milliseconds, and its clocks have stood still too.
    SkipPause { place: HostIndex, ms: u64 },
    /// The wall clock of the host is now so far ahead of its monotonic one.
    SetWallClock { place: HostIndex, ahead_ms: i64 },
    /// A thread is paused inside the locks of the shards of these keys of the workload. None: it runs again.
    PauseInShards { place: HostIndex, keys: std::ops::Range<usize> },
    /// The node's process is killed; the segment lives on.
    KillNode(HostIndex),
    /// The machine is gone, and the segment with it.
    KillHost(HostIndex),
    /// A node starts: on the machine that is there, or on a new one.
    Start(HostIndex),
    /// A host leaves in order.
    Leave(HostIndex),
}

/// What kinds of faults a run has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weather {
    /// Nothing goes wrong; hosts come and go in order.
    Calm,
    /// Lines fail, or hosts are paused or killed.
    Rough,
}

/// A run's plan.
#[derive(Clone, Debug)]
pub struct Plan {
    pub weather: Weather,
    /// Hosts from the start; more places are for those that join later.
    pub hosts: usize,
    pub places: usize,
    /// The place of a client, if there is one.
    pub client: Option<HostIndex>,
    /// When faults begin.
    pub begin: u64,
    /// When everything is whole again.
    pub heal: u64,
    /// A run sorts them by their time.
    pub faults: Vec<(u64, Fault)>,
    pub troubles: Vec<Trouble>,
}

/// Something is wrong with what a host exchanges with others.
#[derive(Clone, Copy, Debug)]
pub struct Trouble {
    pub place: HostIndex,
    /// The other end of the line. `None`: all lines.
    pub with: Option<HostIndex>,
    pub from: u64,
    pub until: u64,
}

impl Trouble {
    /// One for each end of the line.
    pub fn of_line((one, other): (HostIndex, HostIndex), from: u64, until: u64) -> [Self; 2] {
        [(one, other), (other, one)].map(|(place, with)| Self { place, with: Some(with), from, until })
    }

    /// Whether it lasted at some time between these two, or had a moment before.
    fn overlaps(&self, begin: u64, end: u64) -> bool {
        self.from <= end && begin <= self.until + TROUBLE_OVER_MS
    }
}

/// What was held up has arrived this long after the end of a trouble.
const TROUBLE_OVER_MS: u64 = 2_500;

/// A node that starts is known to all within this.
const MEET_MS: u64 = 1_000;

/// The hosts of the beginning have met.
const FOUNDED_MS: u64 = 300 + MEET_MS;

/// Usual delays of a line.
pub const DELAY_MS: (u64, u64) = (1, 3);

impl Plan {
    fn between(hosts: usize, begin: u64, heal: u64, random: &mut Random) -> Self {
        let faults = (0..hosts).map(|place| (random.between(0, 300), Fault::Start(place))).collect();
        Self { weather: Weather::Rough, hosts, places: hosts, client: None, begin, heal, faults, troubles: Vec::new() }
    }

    /// Two of three hosts cannot reach each other, and the third, which both can reach, leaves in order: what it and one of
    /// the two have agreed on the other one lacks.
    pub fn of_a_leaver_between(random: &mut Random) -> Self {
        let begin = FOUNDED_MS + random.between(0, 300);
        let mut plan = Self::between(3, begin, begin + 6_000, random);
        // Nothing may be lost: everybody can answer for the leaver's calls in the end.
        plan.weather = Weather::Calm;
        let leaver = random.below(3);
        let (from, to) = (begin, plan.heal - random.between(0, 500));
        plan.cut_between(|a, b| a != leaver && b != leaver, (true, true), from, to);
        plan.faults.push((begin + random.between(500, 1_500), Fault::Leave(leaver)));
        plan
    }

    /// A host leaves that nobody hears, although it hears the others and counts for them, and it has gone before one that was
    /// cut off meanwhile is back: what it applied of that one's calls nobody can say.
    pub fn of_a_leaver_unheard(random: &mut Random) -> Self {
        let begin = FOUNDED_MS + random.between(0, 300);
        let mut plan = Self::between(5, begin, begin + 2_800, random);
        let leaver = random.below(5);
        let away = (leaver + 1 + random.below(4)) % 5;
        let leaves = begin + 200;
        plan.cut_between(|a, _| a == leaver, (true, true), leaves + 30, leaves + 1_500);
        let from = leaves + random.between(1_000, 1_300);
        plan.cut_between(|a, b| a == away || b == away, (true, true), from, plan.heal - random.between(0, 300));
        plan.faults.push((leaves, Fault::Leave(leaver)));
        plan
    }

    /// Two of five hosts die together.
    pub fn of_two_deaths(random: &mut Random) -> Self {
        let (begin, first) = (FOUNDED_MS + 700, 2 + random.below(2));
        let mut plan = Self::between(5, begin, begin + 6_000, random);
        plan.faults.extend([first, first + 1].map(|place| (begin + 2_000, Fault::KillHost(place))));
        plan
    }

    /// Splits follow each other, each long enough for its larger side to remove voters, while new hosts join at any moment.
    pub fn of_changing_voters(random: &mut Random) -> Self {
        let (hosts, begin) = (random.between(2, 5) as usize, FOUNDED_MS + 700);
        let mut plan = Self::between(hosts, begin, begin, random);
        plan.places += 2;
        for _ in 0..3 {
            let sides: Vec<bool> = (0..plan.places).map(|_| random.chance(35)).collect();
            let (from, to) = (plan.heal, plan.heal + random.between(2_300, 4_000));
            plan.cut_between(|a, b| sides[a] != sides[b], (true, true), from, to);
            plan.heal = to;
        }
        for place in hosts..plan.places {
            plan.faults.push((random.between(begin - 500, plan.heal), Fault::Start(place)));
        }
        plan
    }

    /// One host is reached by gossip alone, and so keeps old copies; then another stops for long enough that its slots are
    /// taken over, some of them by the former.
    pub fn of_old_copies(random: &mut Random) -> Self {
        let (hosts, begin) = (5, FOUNDED_MS + random.between(0, 300));
        let heal = begin + 7_000;
        let mut plan = Self::between(hosts, begin, heal, random);
        let cut_off = random.below(hosts);
        let stopped = (cut_off + 1 + random.below(hosts - 1)) % hosts;
        let (at, until) = (begin + random.between(800, 1_500), heal - random.between(300, 1_000));
        plan.cut_between(|a, b| a == cut_off || b == cut_off, (true, false), begin, until - random.between(0, 1_000));
        plan.faults.push((at, Fault::StopHost { place: stopped, until }));
        plan.troubles.push(Trouble { place: stopped, with: None, from: at, until });
        plan
    }

    /// A host is cut off, and then two others lose each other. Both claim some of its slots at about the same time.
    pub fn of_rival_claimants(random: &mut Random) -> Self {
        let (hosts, begin) = (random.between(5, 6) as usize, FOUNDED_MS + random.between(0, 300));
        let mut plan = Self::between(hosts, begin, begin + 4_500, random);
        let gone = random.below(hosts);
        let rivals = [1, 2 + random.below(hosts - 2)].map(|by| (gone + by) % hosts);
        plan.cut_between(|a, b| a == gone || b == gone, (true, true), begin, plan.heal);
        let at = begin + random.between(200, 1_200);
        plan.cut_between(|a, b| rivals.contains(&a) && rivals.contains(&b), (true, true), at, plan.heal);
        // Otherwise the others would pass its heartbeat on.
        plan.cut_between(|a, b| a == rivals[0] || b == rivals[0], (false, true), at, plan.heal);
        plan.faults.extend(rivals.map(|place| (at, Fault::Slow { place, delay_ms: (2, 12) })));
        plan
    }

    /// Nothing goes wrong. Up to two hosts join and one leaves, seldom at the same time.
    pub fn of_joins_and_a_leave(random: &mut Random) -> Self {
        let hosts = random.between(3, 7) as usize;
        let mut plan = Self::between(hosts, 1_500, random.between(3_000, 5_500), random);
        plan.weather = Weather::Calm;
        plan.client = random.chance(15).then_some(hosts - 1);
        plan.places += *random.pick(&[0, 0, 1, 2]);
        for place in hosts..plan.places {
            plan.faults.push((random.between(plan.begin, plan.heal), Fault::Start(place)));
        }
        if hosts > 3 && random.chance(70) {
            // Not one of the two seeds.
            plan.faults.push((random.between(plan.begin, plan.heal), Fault::Leave(2 + random.below(hosts - 2))));
        }
        plan
    }

    /// The hosts start, and a test plays the faults.
    pub fn of_hosts(hosts: usize, random: &mut Random) -> Self {
        Self::between(hosts, FOUNDED_MS, 60_000, random)
    }

    pub fn of_five_hosts(random: &mut Random) -> Self {
        Self::of_hosts(5, random)
    }

    fn cut_between(
        &mut self,
        is_cut: impl Fn(HostIndex, HostIndex) -> bool,
        (data, gossip): (bool, bool),
        from: u64,
        to: u64,
    ) {
        let all = (0..self.places).flat_map(|a| (0..self.places).map(move |b| (a, b)));
        let lines: Vec<(HostIndex, HostIndex)> = all.filter(|(a, b)| a != b && is_cut(*a, *b)).collect();
        self.troubles.extend(lines.iter().flat_map(|line| Trouble::of_line(*line, from, to)));
        self.faults.push((from, Fault::Cut { lines: lines.clone(), data, gossip }));
        self.faults.push((to, Fault::Mend { lines }));
    }

    /// Since when the writes of `place` up to `at` may not have reached any of the `others`.
    pub fn isolated_since(&self, place: HostIndex, others: &[HostIndex], at: u64) -> u64 {
        let troubled = |of: HostIndex, now: u64| self.is_host_troubled(of, now, now);
        let apart = |now: &u64| troubled(place, *now) || others.iter().all(|other| troubled(*other, *now));
        (0..=at).rev().take_while(apart).last().unwrap_or(at)
    }

    /// Whether something was wrong with this host between two times, or had been a moment before.
    pub fn is_host_troubled(&self, place: HostIndex, begin: u64, end: u64) -> bool {
        self.troubles.iter().any(|it| it.place == place && it.overlaps(begin, end))
    }

    /// The same for the line between two hosts. A host has none to itself.
    pub fn is_line_troubled(&self, ends: [HostIndex; 2], begin: u64, end: u64) -> bool {
        let is_of_line = |it: &Trouble| ends.contains(&it.place) && it.with.is_none_or(|with| ends.contains(&with));
        self.troubles.iter().any(|it| is_of_line(it) && it.overlaps(begin, end))
    }

    /// When the host at `place` starts for the first time.
    pub fn first_start(&self, place: HostIndex) -> Option<u64> {
        self.faults.iter().find(|(_, fault)| *fault == Fault::Start(place)).map(|(at, _)| *at)
    }

    /// Whether a machine or a node is killed: only then may anything be lost.
    pub fn kills(&self) -> bool {
        self.faults.iter().any(|(_, fault)| matches!(fault, Fault::KillNode(_) | Fault::KillHost(_)))
    }
}
