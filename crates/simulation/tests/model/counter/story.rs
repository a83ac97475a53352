//! Plays the events of a story in their order. Between them any host counts, and copies arrive early, late or never.

use std::collections::{BTreeMap, BTreeSet};

use stateright::{Model, Property};

use super::Planted;
use super::design::{CUT_OFF, Counter, LEASED};
use super::host::{Entry, Host, Incarnation};
use super::released::{Amount, Origin, Stamp};

pub const NEVER_TWICE: &str = "no host counts an increment twice";
pub const NOTHING_LOST: &str = "all hosts end with every increment that no absent host had alone";
pub const STAYS_DELETED: &str = "no host ends with a deleted increment";

/// The lowest bit of each digit of an [`Amount`].
const ONCE: Amount = 0x1555_5555_5555_5555;

/// Each names a host. An event that its host's release or state rules out does nothing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    /// A new segment takes the host's entry, with this release or with 0.4.0.
    Upgrade(usize),
    RollBack(usize),
    /// It is cut off, and the others do not wait for it.
    Cut(usize),
    Heal,
    /// It seals the other hosts for a fold of this lane, and merges their answers.
    Seal(usize, usize),
    /// The host of the last seal makes its base.
    Fold,
    BeginOldFold(usize),
    EndOldFold(usize),
    Delete(usize),
    /// The late copy is lost, so that another can be delayed.
    LoseLateCopy,
    /// Only in a wild story: the host loses its entry, or starts from the late copy.
    Expire(usize),
    Restore(usize),
}

#[derive(Clone, Debug)]
pub struct Story {
    /// By host: whether it begins with release 0.4.0.
    pub are_old: Vec<bool>,
    pub events: Vec<Event>,
    pub increments: u8,
    pub has_late_copy: bool,
    /// No host seals, waits or follows another's clock, and each counts in any lane. Only [`NEVER_TWICE`] must hold.
    pub is_wild: bool,
    pub planted: Option<Planted>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    NextEvent,
    /// Without a lane, the host counts in the old part.
    Count(usize, Option<usize>),
    Send {
        from: usize,
        to: usize,
    },
    Delay {
        from: usize,
    },
    DeliverLate {
        to: usize,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct World {
    hosts: Vec<Host>,
    played: usize,
    /// With the clock of its sender.
    late_copy: Option<(Entry, Stamp)>,
    /// The host, the lane and the watermark of the last seal.
    seal: Option<(usize, usize, Stamp)>,
    /// With the lane in which each counts until it returns.
    absent: BTreeMap<usize, Option<usize>>,
    /// The absent hosts that may lose all that they count, because old hosts have come or have folded meanwhile.
    given_up: BTreeSet<usize>,
    /// By increment: its incarnation.
    counted_in: Vec<Incarnation>,
    /// The increments that were counted under a lease, and those that may be lost.
    leased: Amount,
    excused: Amount,
    deleted: BTreeSet<Incarnation>,
}

impl World {
    fn present(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| !self.absent.contains_key(at)).collect()
    }

    fn is_mixed(&self) -> bool {
        self.present().iter().any(|at| self.hosts[*at].is_old)
    }

    fn increments(&self, pick: impl Fn(&Incarnation) -> bool) -> Amount {
        self.counted_in.iter().zip(0..).filter(|(it, _)| pick(it)).map(|(_, number)| 1 << (2 * number)).sum()
    }

    /// The increments that only absent hosts have.
    fn unsent(&self) -> Amount {
        let absent = self.absent.keys().fold(0, |all, at| all | self.hosts[*at].total());
        self.present().iter().fold(absent, |rest, at| rest & !self.hosts[*at].total())
    }

    fn give_up_absent_hosts(&mut self) {
        self.given_up.extend(self.absent.keys().filter(|at| !self.hosts[**at].is_old));
        self.excused |= self.given_up.iter().fold(0, |all, at| all | self.hosts[*at].total()) & self.unsent();
    }
}

impl Story {
    fn send(&self, world: &mut World, from: usize, to: usize) {
        let Host { entry, clock, .. } = world.hosts[from].clone();
        self.deliver(&mut world.hosts[to], &entry, clock);
    }

    fn deliver(&self, host: &mut Host, entry: &Entry, clock: Stamp) {
        host.receive(entry, self.planted);
        host.clock = host.clock.max(if self.is_wild { 0 } else { clock });
    }

    /// The lanes in which a host may count. Beside an old host it counts in the old part.
    fn lanes(&self, world: &World, at: usize) -> Vec<Option<usize>> {
        match world.absent.get(&at) {
            _ if world.hosts[at].is_old => vec![None],
            _ if self.is_wild => vec![None, Some(LEASED), Some(CUT_OFF)],
            Some(lane) => vec![*lane],
            None if world.is_mixed() => vec![None],
            None => vec![Some(LEASED), Some(CUT_OFF)],
        }
    }

    /// Returns the watermark.
    fn seal(&self, world: &mut World, owner: usize) -> Stamp {
        let watermark = world.hosts[owner].tick();
        for at in world.present().into_iter().filter(|_| !self.is_wild) {
            if self.planted != Some(Planted::NoSeal) {
                world.hosts[at].seal(watermark);
            }
            self.send(world, at, owner);
        }
        watermark
    }

    /// A summary can come back as a base. So before an old host gets one, a host folds both lanes, and the others merge
    /// its bases.
    fn fold_for_old_hosts(&self, world: &mut World, owner: usize) {
        if self.is_wild || self.planted == Some(Planted::SummaryWithoutFold) {
            return;
        }
        world.present().into_iter().for_each(|at| self.send(world, at, owner));
        let watermark = self.seal(world, owner);
        let lanes = world.hosts[owner].entry.counters.values_mut().flat_map(|it| &mut it.lanes);
        lanes.for_each(|lane| lane.fold(watermark));
        world.present().into_iter().for_each(|at| self.send(world, owner, at));
    }

    fn admit_old_host(&self, world: &mut World) {
        if !world.is_mixed() {
            self.fold_for_old_hosts(world, world.present()[0]);
        }
    }

    fn restart(&self, world: &mut World, at: usize, is_old: bool, entry: &Entry) {
        let mut host = Host::new((world.hosts.len() + world.played) as Origin, is_old);
        // A node that joins follows the clocks of the members.
        let clocks = world.present().into_iter().chain([at]).map(|other| world.hosts[other].clock);
        self.deliver(&mut host, entry, clocks.max().unwrap_or(0));
        if is_old && self.is_wild {
            // It must not have missed a fold of its own release, see `end_old_fold`.
            let entries = world.hosts.iter().map(|it| &it.entry).chain(world.late_copy.iter().map(|it| &it.0));
            let has_folded = |entry: &&Entry| entry.counters.values().any(|it| it.old.epoch.number != 0);
            entries.filter(has_folded).for_each(|entry| host.receive(entry, self.planted));
        }
        world.hosts[at] = host;
        world.seal.take_if(|(owner, ..)| *owner == at);
    }

    /// A new host that returns first pulls from the others. It closes its share, because it may have missed a seal.
    fn heal(&self, world: &mut World) {
        let (old, new): (Vec<usize>, Vec<usize>) = world.absent.keys().partition(|at| world.hosts[**at].is_old);
        for at in new {
            world.absent.remove(&at);
            if self.planted != Some(Planted::NoPull) {
                world.present().into_iter().for_each(|from| self.send(world, from, at));
                let now = world.hosts[at].clock;
                world.hosts[at].seal(now);
                if world.is_mixed() {
                    self.fold_for_old_hosts(world, at);
                }
            }
        }
        if !old.is_empty() {
            self.admit_old_host(world);
        }
        world.absent.clear();
        world.given_up.clear();
    }

    fn fold(&self, world: &mut World) {
        let Some((owner, lane, watermark)) = world.seal.take() else { return };
        for counter in world.hosts[owner].entry.counters.values_mut() {
            match self.planted {
                Some(Planted::BaseTakesOldShares) => counter.fold_into_new_epoch(watermark),
                _ => counter.lanes[lane].fold(watermark),
            }
        }
    }

    /// Every old host takes part. One that misses a fold of its own release can count twice, and no new host can help.
    fn end_old_fold(&self, world: &mut World, owner: usize) {
        let old: Vec<usize> = (0..world.hosts.len()).filter(|at| world.hosts[*at].is_old).collect();
        if self.is_wild || old == world.present() {
            old.iter().for_each(|at| self.send(world, *at, owner));
            old.iter().for_each(|at| self.send(world, owner, *at));
            world.give_up_absent_hosts();
            world.hosts[owner].entry.counters.values_mut().for_each(|it| it.old.end_fold());
            old.iter().for_each(|at| self.send(world, owner, *at));
        }
    }

    fn play(&self, world: &mut World, event: Event) {
        let is_new = |at: usize| !world.hosts[at].is_old;
        let is_present = |at: usize| !world.absent.contains_key(&at);
        match event {
            Event::Upgrade(at) if !is_new(at) => self.restart(world, at, false, &world.hosts[at].entry.clone()),
            Event::RollBack(at) if is_new(at) && is_present(at) => {
                world.give_up_absent_hosts();
                self.admit_old_host(world);
                self.restart(world, at, true, &world.hosts[at].entry.clone());
            }
            Event::Cut(at) if is_present(at) && world.present().len() > 1 => {
                world.absent.insert(at, (!world.is_mixed()).then_some(CUT_OFF));
                // The clocks of every second host run ahead meanwhile.
                world.hosts[at].clock += 10 * (at % 2) as Stamp;
            }
            Event::Heal => self.heal(world),
            Event::LoseLateCopy => world.late_copy = None,
            Event::Seal(at, lane) if is_new(at) => {
                // The real lane of cut-off shares spares its newest ones instead.
                let may_fold = is_present(at) && !world.is_mixed() && (lane == LEASED || world.absent.is_empty());
                if self.is_wild || may_fold {
                    world.excused |= world.unsent() & world.leased;
                    world.seal = Some((at, lane, self.seal(world, at)));
                }
            }
            Event::Fold => self.fold(world),
            Event::BeginOldFold(at) if !is_new(at) => world.hosts[at].begin_old_fold(),
            Event::EndOldFold(at) if !is_new(at) => self.end_old_fold(world, at),
            Event::Delete(at) => {
                world.deleted.extend(world.hosts[at].entry.counters.keys());
                world.hosts[at].delete(self.planted);
            }
            // Old hosts keep theirs: one that drops it during its own fold gets a wrong total without any new host.
            Event::Expire(at) if self.is_wild && is_new(at) => world.hosts[at].drop_entry(),
            Event::Restore(at) if self.is_wild => {
                self.restart(world, at, world.hosts[at].is_old, &world.late_copy.clone().unwrap_or_default().0)
            }
            _ => {}
        }
    }

    /// Whether each host's total passes `check`, once the story is over and all hosts have exchanged their copies.
    fn ends_with(&self, world: &World, check: impl Fn(&World, Amount) -> bool) -> bool {
        if self.is_wild || world.played < self.events.len() || world.counted_in.len() < self.increments.into() {
            return true;
        }
        let mut world = world.clone();
        self.heal(&mut world);
        let pairs = || (0..self.are_old.len()).flat_map(|from| (0..self.are_old.len()).map(move |to| (from, to)));
        pairs().chain(pairs()).for_each(|(from, to)| self.send(&mut world, from, to));
        world.hosts.iter().all(|host| check(&world, host.total()))
    }
}

impl Model for Story {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let hosts = self.are_old.iter().zip(0..).map(|(is_old, origin)| Host::new(origin, *is_old)).collect();
        vec![World { hosts, ..World::default() }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend((world.played < self.events.len()).then_some(Action::NextEvent));
        for at in 0..world.hosts.len() {
            if world.counted_in.len() < self.increments.into() {
                actions.extend(self.lanes(world, at).iter().map(|lane| Action::Count(at, *lane)));
            }
            let others = world.present().into_iter().filter(|to| *to != at && !world.absent.contains_key(&at));
            actions.extend(others.map(|to| Action::Send { from: at, to }));
            match world.late_copy {
                None => actions.extend(self.has_late_copy.then_some(Action::Delay { from: at })),
                Some(_) => actions.push(Action::DeliverLate { to: at }),
            }
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::NextEvent => {
                self.play(&mut world, self.events[before.played]);
                world.played += 1;
            }
            Action::Count(at, lane) => {
                let amount = 1 << (2 * world.counted_in.len());
                world.counted_in.push(world.hosts[at].count(lane, amount));
                world.leased |= if lane == Some(LEASED) { amount } else { 0 };
                world.excused |= if world.given_up.contains(&at) { amount } else { 0 };
            }
            Action::Send { from, to } => self.send(&mut world, from, to),
            Action::Delay { from } => {
                world.late_copy = Some((world.hosts[from].entry.clone(), world.hosts[from].clock))
            }
            Action::DeliverLate { to } => {
                let (entry, clock) = before.late_copy.as_ref()?;
                // A message to an old host was written after the fold for it.
                if !self.is_wild && world.hosts[to].is_old && entry.counters.values().any(Counter::has_lane_shares) {
                    return None;
                }
                self.deliver(&mut world.hosts[to], entry, *clock);
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NEVER_TWICE, |_, world: &World| world.hosts.iter().all(|host| host.total() & !ONCE == 0)),
            Property::always(NOTHING_LOST, |story: &Self, world| {
                story.ends_with(world, |world, total| {
                    let owed = world.increments(|it| !world.deleted.contains(it)) & !world.excused;
                    total & owed == owed && total == world.hosts[0].total()
                })
            }),
            Property::always(STAYS_DELETED, |story: &Self, world| {
                story.ends_with(world, |world, total| total & world.increments(|it| world.deleted.contains(it)) == 0)
            }),
        ]
    }
}
