//! The plan that mixes everything.
//!
//! A run with every kind of fault seldom has a quorum, and so tests little. So each seed draws a few kinds (swarm
//! testing). Its events come in bursts, because most bugs need a second event while the first is under way.

use super::{DELAY_MS, Fault, Plan, Trouble, Weather};
use crate::network::HostIndex;
use crate::random::Random;

/// The most hosts of a run, with those that have gone.
const PLACES: usize = 9;

/// A large cluster has room for so many new hosts.
const JOINERS_OF_LARGE: usize = 3;

/// The percentage of the seeds with a large cluster, unless `EPHPM_KV_SIM_LARGE` names another.
const LARGE_PERCENT: u64 = 8;

/// The short period of tombstones in a run in which they end, in milliseconds.
pub const GRACE_MS: u64 = 4_000;

/// In such a run, a burst ends within this. A node notices only after 10 s that a peer in its view is behind, so the
/// peer must get a tombstone within the short period: after the burst, a retransmission and a pull.
const SHORT_BURST_MS: u64 = 2_000;

/// The time after such a burst: the cluster settles, the short period passes, and the sweep comes by.
const LULL_MS: u64 = GRACE_MS + 2_500;

/// A kind of event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Join,
    /// Some hosts leave for good.
    Leave,
    /// Some hosts leave, and as many new ones start.
    Deploy,
    /// Some hosts leave, and start again under their names.
    Restart,
    Cut,
    /// One plane fails before the previous event, and the other one just after it.
    GrowingCut,
    Break,
    Slow,
    Pause,
    PauseThread,
    KillNode,
    KillHost,
    /// Three hosts, which can confirm writes of a large cluster, are cut off or end together.
    LoseThree,
}

/// Each kind, and the percentage of the seeds that have it.
const EVENTS: [(Event, u64); 12] = [
    (Event::Join, 25),
    (Event::Leave, 25),
    (Event::Deploy, 40),
    (Event::Restart, 15),
    (Event::Cut, 50),
    (Event::GrowingCut, 35),
    (Event::Break, 15),
    (Event::Slow, 15),
    (Event::Pause, 30),
    (Event::PauseThread, 8),
    (Event::KillNode, 20),
    (Event::KillHost, 30),
];

/// What a seed has drawn.
#[derive(Clone, Debug, Default)]
pub struct Features {
    pub events: Vec<Event>,
    pub has_client: bool,
    pub has_snapshots: bool,
    pub has_full_memory: bool,
    pub buffers_increments: bool,
    /// `copy_all_max` is about the number of members, so joins and leaves cross it.
    pub crosses_copy_all_max: bool,
    pub ends_tombstones: bool,
    /// The first burst falls into the founding.
    pub begins_early: bool,
    /// It begins with 6 to 9 hosts, so slots have fixed witnesses.
    pub is_large: bool,
    /// The hosts are in so many zones, in turn.
    pub zones: Option<usize>,
}

impl Features {
    pub fn of(seed: u64) -> Self {
        let mut random = Random::new(seed).fork();
        let crosses_copy_all_max = random.chance(25);
        let mut events = Vec::new();
        if crosses_copy_all_max {
            events.extend([Event::Join, *random.pick(&[Event::Leave, Event::KillHost])]);
        }
        let least = events.len() + 1;
        while events.len() < least {
            let drawn = EVENTS.iter().filter(|(_, percent)| random.chance(*percent));
            events.extend(drawn.map(|(event, _)| *event));
        }
        let is_calm = random.chance(8);
        if is_calm {
            events = vec![Event::Join, Event::Leave, Event::Deploy, Event::Restart];
        }
        let mut features = Self {
            events,
            has_client: random.chance(15),
            has_snapshots: random.chance(20),
            has_full_memory: random.chance(8),
            buffers_increments: random.chance(15),
            crosses_copy_all_max,
            ends_tombstones: random.chance(if crosses_copy_all_max { 35 } else { 8 }),
            begins_early: random.chance(10),
            is_large: random.chance(crate::number("EPHPM_KV_SIM_LARGE").unwrap_or(LARGE_PERCENT)),
            zones: None,
        };
        if random.chance(if features.is_large { 40 } else { 10 }) {
            features.zones = Some(*random.pick(&[2, 3, 3]));
        }
        if features.is_large && !is_calm && random.chance(75) {
            features.events.extend([Event::LoseThree; 2]);
        }
        features
    }
}

/// A plan that is being drawn, in the order of time.
struct Draft<'a> {
    plan: Plan,
    random: &'a mut Random,
    /// The time of the event that is being drawn.
    now: u64,
    /// All troubles of the burst end by then.
    latest: u64,
    /// The hosts that have not gone for good, each with the time of its last start.
    staying: Vec<(HostIndex, u64)>,
    /// The hosts that have begun to leave for good in this burst.
    leaving: Vec<HostIndex>,
    next_place: HostIndex,
}

impl Plan {
    /// A plan with the events of `features`.
    pub fn mixed(features: &Features, random: &mut Random) -> Self {
        let hosts = if features.is_large {
            *random.pick(&[6, 7, 7, 7, 7, 8, 9])
        } else {
            *random.pick(&[2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 5, 6])
        };
        let begin = if features.begins_early { 300 } else { 1_500 };
        let plan = Self {
            weather: Weather::Calm,
            places: if features.is_large { hosts + JOINERS_OF_LARGE } else { PLACES },
            client: (features.has_client && hosts > 2).then_some(hosts - 1),
            ..Self::between(hosts, begin, begin, random)
        };
        let staying = (0..hosts).map(|place| (place, 0)).collect();
        let mut draft = Draft { plan, random, now: begin, latest: 0, staying, leaving: Vec::new(), next_place: hosts };
        if features.ends_tombstones {
            draft.burst(&features.events, SHORT_BURST_MS);
            draft.now = draft.plan.heal + LULL_MS;
            draft.burst(&features.events, SHORT_BURST_MS);
        } else {
            draft.burst(&features.events, 6_000);
            if draft.plan.heal < 4_000 && draft.random.chance(50) {
                draft.now = draft.plan.heal + draft.random.between(0, 1_000);
                draft.burst(&features.events, 4_000);
            }
        }
        draft.finish()
    }
}

impl Draft<'_> {
    fn burst(&mut self, events: &[Event], length_ms: u64) {
        self.latest = self.now + length_ms;
        self.leaving.clear();
        for _ in 0..self.random.between(2, 5) {
            self.now = self.soon().min(self.latest - 400);
            let event = *self.random.pick(events);
            let before = self.staying.clone();
            self.add(event);
            // The others must stay a quorum to take the slots over.
            if event == Event::LoseThree && self.random.chance(70) {
                break;
            }
            let has_cuts = events.contains(&Event::Cut) || events.contains(&Event::GrowingCut);
            if has_cuts && self.staying != before && self.random.chance(50) {
                self.cut_off_bystanders(&before);
                // More events would often leave neither side a quorum.
                if self.random.chance(60) {
                    break;
                }
            }
        }
        let last = self.plan.faults.iter().map(|(at, _)| *at);
        let over = self.plan.troubles.iter().map(|it| it.until);
        self.plan.heal = last.chain(over).fold(self.now + 400, u64::max);
    }

    /// Leaves out the places that no host has taken.
    fn finish(mut self) -> Plan {
        let places = self.next_place;
        for (_, fault) in &mut self.plan.faults {
            if let Fault::Cut { lines, .. } | Fault::Mend { lines } = fault {
                lines.retain(|(from, to)| *from.max(to) < places);
            }
        }
        self.plan.troubles.retain(|it| it.place < places);
        let weather = if self.plan.troubles.is_empty() { Weather::Calm } else { Weather::Rough };
        Plan { places, weather, ..self.plan }
    }

    /// A time within a few messages, a few rounds of gossip, or a takeover.
    fn soon(&mut self) -> u64 {
        let within_ms = *self.random.pick(&[20, 20, 250, 250, 1_200, 2_000]);
        self.now + self.random.between(0, within_ms)
    }

    /// The end of a trouble. The long ones let the others take slots over and change the voters.
    fn later(&mut self) -> u64 {
        let (least_ms, most_ms) = *self.random.pick(&[(50, 1_000), (800, 2_500), (800, 2_500), (2_500, 5_500)]);
        (self.now + self.random.between(least_ms, most_ms)).min(self.latest)
    }

    fn running(&self) -> Vec<HostIndex> {
        self.staying.iter().filter(|(_, since)| *since <= self.now).map(|(place, _)| *place).collect()
    }

    fn any_host(&mut self) -> HostIndex {
        let staying = self.staying.iter().map(|(place, _)| *place);
        let hosts: Vec<HostIndex> = staying.chain(self.leaving.iter().copied()).collect();
        *self.random.pick(&hosts)
    }

    /// One running host, a majority, or any number of them.
    fn some_hosts(&mut self) -> Vec<HostIndex> {
        let mut hosts = self.running();
        let majority = hosts.len() / 2 + 1;
        let any = 1 + self.random.below(hosts.len());
        let count = *self.random.pick(&[1, 1, majority, majority, any]);
        while hosts.len() > count {
            hosts.remove(self.random.below(hosts.len()));
        }
        hosts
    }

    fn add(&mut self, event: Event) {
        let place = self.any_host();
        let until = self.later();
        match event {
            Event::Join => (0..*self.random.pick(&[1, 1, 1, 2])).for_each(|_| self.join(self.now)),
            Event::Leave | Event::Deploy | Event::Restart => self.leave(event),
            Event::Cut => {
                let planes =
                    *self.random.pick(&[(true, true), (true, true), (true, true), (true, false), (false, true)]);
                let is_cut = self.partition(place);
                self.plan.cut_between(is_cut, planes, self.now, until);
            }
            Event::GrowingCut => {
                let is_cut = self.partition(place);
                self.grow_cut(is_cut, until);
            }
            Event::Break => {
                for _ in 0..self.random.between(1, 5) {
                    let other = self.any_host();
                    let at = self.soon().min(until);
                    self.plan.faults.push((at, Fault::Break(place, other)));
                    self.plan.troubles.extend(Trouble::of_line((place, other), at, at));
                }
            }
            Event::Slow => {
                let delay_ms = (1, *self.random.pick(&[12, 40, 90]));
                self.trouble(Fault::Slow { place, delay_ms }, place, until);
                self.plan.faults.push((until, Fault::Slow { place, delay_ms: DELAY_MS }));
            }
            Event::Pause if self.random.chance(60) => self.trouble(Fault::StopNode { place, until }, place, until),
            Event::Pause => self.trouble(Fault::StopHost { place, until }, place, until),
            Event::PauseThread => {
                let first = self.random.below(4);
                self.trouble(Fault::PauseInShards { place, keys: first..first + 12 }, place, until);
                self.plan.faults.push((until, Fault::PauseInShards { place, keys: 0..0 }));
            }
            Event::KillNode if self.running().contains(&place) => {
                let until = until.min(self.now + self.random.between(5, 700));
                self.trouble(Fault::KillNode(place), place, until);
                self.start_again(place, until);
            }
            Event::KillNode => {}
            Event::KillHost if self.random.chance(85) => self.kill_host(place),
            Event::KillHost => self.some_hosts().into_iter().for_each(|place| self.kill_host(place)),
            Event::LoseThree => self.lose_three(),
        }
    }

    /// Behind a cut, the three confirm writes until their leases end. Some of them may then die or leave.
    fn lose_three(&mut self) {
        let mut three = self.running();
        while three.len() > 3 {
            three.remove(self.random.below(three.len()));
        }
        if self.random.chance(20) {
            return three.into_iter().for_each(|place| self.kill_host(place));
        }
        let until = self.latest.min(self.now + self.random.between(2_500, 4_500));
        let planes = (true, self.random.chance(75));
        self.plan.cut_between(|from, to| three.contains(&from) != three.contains(&to), planes, self.now, until);
        self.now = (self.now + self.random.between(100, 1_000)).min(self.latest - 400);
        let ending_percent = *self.random.pick(&[0, 50, 100]);
        three.retain(|_| self.random.chance(ending_percent));
        for place in three {
            if self.random.chance(70) {
                self.kill_host(place);
            } else {
                self.leave_for_good(place);
            }
        }
    }

    fn leave_for_good(&mut self, place: HostIndex) {
        if self.retire(place) {
            self.plan.faults.push((self.now, Fault::Leave(place)));
            self.leaving.push(place);
        }
    }

    fn grow_cut(&mut self, is_cut: impl Fn(HostIndex, HostIndex) -> bool, until: u64) {
        let is_data_first = self.random.chance(70);
        let first = self.now.saturating_sub(self.random.between(0, 300));
        let within_ms = *self.random.pick(&[30, 300]);
        let second = until.min(self.now + self.random.between(0, within_ms));
        self.plan.cut_between(&is_cut, (is_data_first, !is_data_first), first, until);
        self.plan.cut_between(&is_cut, (true, true), second, until);
    }

    /// Hosts have just begun to come or go. Some of the others hear how that begins, and not how it ends.
    fn cut_off_bystanders(&mut self, before: &[(HostIndex, u64)]) {
        let bystanders = before.iter().filter(|host| self.staying.contains(host));
        let side: Vec<HostIndex> = bystanders.map(|(place, _)| *place).filter(|_| self.random.chance(75)).collect();
        let until = self.latest.min(self.now + self.random.between(1_500, 5_000));
        self.grow_cut(|from, to| side.contains(&from) != side.contains(&to), until);
    }

    fn trouble(&mut self, fault: Fault, place: HostIndex, until: u64) {
        self.plan.faults.push((self.now, fault));
        self.plan.troubles.push(Trouble { place, with: None, from: self.now, until });
    }

    /// Which directed lines fail: between two or three sides, all of `place`, those of one direction, or a single link.
    fn partition(&mut self, place: HostIndex) -> impl Fn(HostIndex, HostIndex) -> bool + use<> {
        let count = *self.random.pick(&[2, 2, 2, 3]);
        let sides: Vec<usize> = (0..self.plan.places).map(|_| self.random.below(count)).collect();
        let link = [place, self.any_host()];
        let shape = self.random.below(10);
        move |from, to| match shape {
            0..4 => sides[from] != sides[to],
            4..7 => from == place || to == place,
            7 => from == place,
            8 => to == place,
            _ => link.contains(&from) && link.contains(&to),
        }
    }

    fn join(&mut self, at: u64) {
        if self.next_place < self.plan.places {
            self.start_again(self.next_place, at);
            self.next_place += 1;
        }
    }

    fn start_again(&mut self, place: HostIndex, at: u64) {
        self.staying.retain(|(other, _)| *other != place);
        self.staying.push((place, at));
        self.plan.faults.push((at, Fault::Start(place)));
    }

    /// Takes `place` out for good. `false`: it stays, because it is the last member that runs.
    fn retire(&mut self, place: HostIndex) -> bool {
        let is_other_member = |other: &HostIndex| *other != place && Some(*other) != self.plan.client;
        let may_go = self.running().iter().any(is_other_member);
        if may_go {
            self.staying.retain(|(other, _)| *other != place);
        }
        may_go
    }

    fn leave(&mut self, event: Event) {
        let apart_ms = *self.random.pick(&[0, 10, 100, 600]);
        for place in self.some_hosts() {
            self.now = (self.now + self.random.between(0, apart_ms)).min(self.latest - 400);
            if event == Event::Deploy {
                self.join_around_now();
            }
            if event == Event::Restart {
                self.plan.faults.push((self.now, Fault::Leave(place)));
                let at = self.soon().min(self.latest);
                self.start_again(place, at);
            } else {
                self.leave_for_good(place);
            }
        }
    }

    /// A deploy starts a new host shortly before or after it stops an old one.
    fn join_around_now(&mut self) {
        let at = self.now - 300 + self.random.between(0, 500);
        self.join(at);
    }

    fn kill_host(&mut self, place: HostIndex) {
        if self.leaving.contains(&place) {
            return self.trouble(Fault::KillHost(place), place, self.now);
        }
        if !self.running().contains(&place) {
            return;
        }
        let until = (self.now + self.random.between(300, 2_500)).min(self.latest);
        self.trouble(Fault::KillHost(place), place, until);
        let stays_dead = self.random.chance(40) && self.retire(place);
        if !stays_dead {
            self.start_again(place, until);
        }
    }
}
