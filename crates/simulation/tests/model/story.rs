//! Plays a few events in every order, among all rounds, timeouts and partitions, and checks two properties.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use parking_lot::Mutex;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::cluster::{Cluster, Event};
use super::host::{Deadline, Planted};

pub const ONE_QUORUM: &str = "at most one side of any partition has a quorum";
pub const NO_DEADLOCK: &str = "when the faults end, all hosts come to serve";
const IS_PLAYED: &str = "all events happen";

/// A cluster that takes more steps without a fault never comes to rest.
const STEPS_MAX: usize = 300;

#[derive(Clone, Copy, Debug)]
pub struct Story {
    pub hosts: usize,
    /// So many of them are a cluster at the beginning.
    pub running: usize,
    /// Each happens once.
    pub events: &'static [Event],
    /// So often a partition begins, between any two sides.
    pub cuts: u8,
    pub has_snapshots: bool,
    pub planted: Option<Planted>,
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct State {
    cluster: Cluster,
    /// The events that have happened, as bits.
    played: u8,
    cuts: u8,
    needs: Needs,
}

/// What the hosts that run may wait for.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
enum Needs {
    Nothing,
    /// A host has gone without being heard, or with data on its disk.
    AllHosts,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// The event of the story with this index.
    Play(usize, Event),
    Step(Event),
    Cut(u8),
}

struct Search {
    story: Story,
    /// By the hash of a cluster and its needs: whether it comes to serve.
    outcomes: Mutex<HashMap<u64, bool>>,
}

impl Story {
    fn check(self) -> impl Checker<Search> {
        let search = Search { story: self, outcomes: Mutex::default() };
        search.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join()
    }

    pub fn holds(self) {
        let checked = self.check();
        println!("{self:?}: {} states, up to {} steps", checked.unique_state_count(), checked.max_depth());
        for property in [ONE_QUORUM, NO_DEADLOCK] {
            if let Some(path) = checked.discovery(property) {
                let rest = checked.model().at_rest(path.last_state().cluster.clone());
                for host in rest.hosts.iter().flatten() {
                    println!("{:?} ends in {:?} with {:?}", host.voter, host.state, host.election.vote);
                }
                panic!("not true: {property}: {:?}", path.into_actions());
            }
        }
        checked.assert_any_discovery(IS_PLAYED);
    }

    pub fn breaks(self, property: &'static str) {
        println!("{:?}", self.check().assert_any_discovery(property).into_actions());
    }
}

impl Search {
    /// The next step without a fault. Rounds go first, and a deadline passes only when nothing else can happen.
    fn calm_step(&self, cluster: &Cluster) -> Option<Cluster> {
        self.steps().find_map(|event| cluster.after(event, self.story.planted))
    }

    fn steps(&self) -> impl Iterator<Item = Event> {
        let kinds: [fn(usize) -> Event; 4] = [
            Event::Round,
            |at| Event::Leave(at, Deadline::Ahead),
            Event::Exit,
            |at| Event::Leave(at, Deadline::Passed),
        ];
        kinds.into_iter().flat_map(|kind| (0..self.story.hosts).map(kind))
    }

    fn at_rest(&self, mut cluster: Cluster) -> Cluster {
        cluster.cut = 0;
        std::iter::successors(Some(cluster), |it| self.calm_step(it)).take(STEPS_MAX).last().expect("the first")
    }

    fn comes_to_serve(&self, state: &State) -> bool {
        let mut cluster = state.cluster.clone();
        cluster.cut = 0;
        let mut outcomes = self.outcomes.lock();
        let mut trail = Vec::new();
        let outcome = loop {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((&cluster, state.needs));
            if let Some(outcome) = outcomes.get(&hash) {
                break *outcome;
            }
            trail.push(hash);
            let start = |at| cluster.after(Event::Start(at), None);
            cluster = match self.calm_step(&cluster) {
                _ if trail.len() > STEPS_MAX => break false,
                Some(next) => next,
                None if cluster.all_serve() => break true,
                None if state.needs == Needs::Nothing && !cluster.is_any_searching() => break false,
                None => match (0..self.story.hosts).find_map(start) {
                    Some(next) => next,
                    None => break false,
                },
            };
        };
        outcomes.extend(trail.into_iter().map(|hash| (hash, outcome)));
        outcome
    }
}

impl Model for Search {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let empty = Cluster::new(self.story.hosts, self.story.has_snapshots);
        let started = (0..self.story.running).try_fold(empty, |it, at| it.after(Event::Start(at), None));
        let cluster = self.at_rest(started.expect("hosts that are off"));
        assert!(cluster.all_serve(), "{cluster:?}");
        let needs = if self.story.has_snapshots { Needs::AllHosts } else { Needs::Nothing };
        vec![State { cluster, played: 0, cuts: 0, needs }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let to_come = self.story.events.iter().enumerate().filter(|(at, _)| state.played & 1 << at == 0);
        actions.extend(to_come.map(|(at, event)| Action::Play(at, *event)));
        actions.extend(self.steps().map(Action::Step));
        if state.cluster.cut != 0 {
            actions.push(Action::Cut(0));
        } else if state.cuts < self.story.cuts {
            actions.extend((1..1 << (self.story.hosts - 1)).map(Action::Cut));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let after = |event| state.cluster.after(event, self.story.planted);
        let mut next = match action {
            Action::Play(at, event) => State { cluster: after(event)?, played: state.played | 1 << at, ..*state },
            Action::Step(event) => State { cluster: after(event)?, ..*state },
            Action::Cut(side) => {
                let mut next = state.clone();
                next.cluster.cut = side;
                next.cuts += u8::from(side != 0);
                next
            }
        };
        if let Action::Play(_, Event::Kill(at)) | Action::Step(Event::Exit(at)) = action
            && !state.cluster.have_all_heard_end_of(at)
        {
            next.needs = Needs::AllHosts;
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_QUORUM, |search: &Self, state: &State| {
                let has_two = |side: u8| state.cluster.has_quorum(side) && state.cluster.has_quorum(!side);
                !(1..1 << (search.story.hosts - 1)).any(has_two)
            }),
            Property::always(NO_DEADLOCK, Self::comes_to_serve),
            Property::sometimes(IS_PLAYED, |search: &Self, state: &State| {
                state.played.count_ones() as usize == search.story.events.len()
            }),
        ]
    }
}
