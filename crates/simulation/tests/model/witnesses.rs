//! One lock: its copies, its grant, a change of the voters, and a takeover that cannot hear some hosts. These may be dead
//! or cut off.

use kv_net::cluster::election::Election;
use kv_net::cluster::{Vote, Voter, Voters};
use stateright::{Checker, Model, Property};

use crate::designs::{Design, hosts};

/// The last one is no voter at first. So the set of all hosts has five to seven voters.
const HOSTS: usize = 7;

const IS_FLAGGED: &str = "a second winner gets a flag";
const ONE_WINNER: &str = "there is no second winner";
const GOES_ON: &str = "the cluster goes on without any two hosts";

/// One bit for each host.
type Group = u8;

#[derive(Clone, Copy, PartialEq)]
enum Planted {
    /// Any three hosts confirm a write.
    AnyThree,
    /// The new set is chosen before a quorum has the earlier writes.
    EarlyChoice,
    /// During a change, only the old set confirms.
    OldSetConfirms,
}

/// The voter set, with the host that a change adds or removes.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum Set {
    Old,
    Both(usize),
    New(usize),
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
struct Lock {
    owner: usize,
    copies: Group,
    set: Set,
    granted_in: Option<Set>,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
enum State {
    Owned(Lock),
    Stopped { unheard: u32 },
    TakenOver { has_lock: bool, is_flagged: bool },
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Copy(usize),
    Grant,
    Change(Set),
    /// The claimant may be one step behind the owner's set.
    TakeOver {
        unheard: Group,
        set: Set,
    },
}

struct Search {
    design: Design,
    planted: Option<Planted>,
    hosts: Vec<Voter>,
    sets: Vec<(Set, Voters)>,
}

impl Search {
    fn new(design: Design, planted: Option<Planted>) -> Self {
        let hosts = hosts(HOSTS, 1);
        let old = Vote::new(1, design.voters(&hosts[..HOSTS - 1]).into_iter().collect());
        let mut sets = vec![(Set::Old, old.voters.iter().cloned().collect())];
        for (at, host) in hosts.iter().enumerate() {
            let mut election = Election::default();
            election.vote = Vote { changes: [host.clone()].into(), ..old.clone() };
            sets.push((Set::Both(at), election.voters(|_| None)));
            sets.push((Set::New(at), old.after(host).iter().cloned().collect()));
        }
        Self { design, planted, hosts, sets }
    }

    fn voters(&self, set: Set) -> &Voters {
        &self.sets.iter().find(|it| it.0 == set).expect("every set").1
    }

    fn members(&self, group: Group) -> impl Iterator<Item = &Voter> {
        (0..HOSTS).filter(move |at| group & 1 << at != 0).map(|at| &self.hosts[at])
    }

    fn is_in(&self, group: Group) -> impl Fn(&str) -> bool {
        move |node_id| self.members(group).any(|it| it.node_id == node_id)
    }

    fn is_confirmed(&self, lock: Lock) -> bool {
        let set = match (self.planted, lock.set) {
            (Some(Planted::AnyThree), _) => return lock.copies.count_ones() >= 3,
            (Some(Planted::OldSetConfirms), Set::Both(_)) => Set::Old,
            (_, set) => set,
        };
        self.design.confirms(self.voters(set), 0, self.is_in(lock.copies))
    }

    /// A voter accepts the new set only when it has what the old one has confirmed.
    fn may_choose(&self, lock: Lock) -> bool {
        lock.granted_in != Some(Set::Old)
            || self.planted == Some(Planted::EarlyChoice)
            || self.voters(lock.set).is_quorum(self.is_in(lock.copies))
    }

    fn take_over(&self, lock: Lock, unheard: Group, voters: &Voters) -> State {
        if !voters.is_quorum(self.is_in(!unheard)) {
            return State::Stopped { unheard: unheard.count_ones() };
        }
        let has_lock = lock.copies & !unheard != 0;
        let is_flagged = !has_lock && self.design.flags(voters, 0, &self.members(unheard).cloned().collect());
        State::TakenOver { has_lock, is_flagged }
    }
}

impl Model for Search {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        (0..HOSTS)
            .map(|owner| State::Owned(Lock { owner, copies: 1 << owner, set: Set::Old, granted_in: None }))
            .collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let State::Owned(lock) = *state else { return };
        actions.extend((0..HOSTS).map(Action::Copy));
        match lock.set {
            Set::Old => actions.extend((0..HOSTS).map(|at| Action::Change(Set::Both(at)))),
            Set::Both(at) if self.may_choose(lock) => actions.push(Action::Change(Set::New(at))),
            _ => {}
        }
        if lock.granted_in.is_none() {
            return actions.extend(self.is_confirmed(lock).then_some(Action::Grant));
        }
        let earlier = if let Set::New(at) = lock.set { Set::Both(at) } else { Set::Old };
        // No other group can break a property.
        let matters = |group: &Group| group & lock.copies == lock.copies || group.count_ones() <= 2;
        for unheard in (0..1 << HOSTS).filter(matters).filter(|group| group & 1 << lock.owner != 0) {
            actions.extend([lock.set, earlier].map(|set| Action::TakeOver { unheard, set }));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let State::Owned(lock) = *state else { return None };
        Some(match action {
            Action::Copy(at) => State::Owned(Lock { copies: lock.copies | 1 << at, ..lock }),
            Action::Grant => State::Owned(Lock { granted_in: Some(lock.set), ..lock }),
            Action::Change(set) => State::Owned(Lock { set, ..lock }),
            Action::TakeOver { unheard, set } => self.take_over(lock, unheard, self.voters(set)),
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(IS_FLAGGED, |_, state| *state != State::TakenOver { has_lock: false, is_flagged: false }),
            Property::always(ONE_WINNER, |_, state| !matches!(state, State::TakenOver { has_lock: false, .. })),
            Property::always(GOES_ON, |_, state| !matches!(state, State::Stopped { unheard: ..=2 })),
        ]
    }
}

/// The properties that some order of events breaks.
fn broken(design: Design, planted: Option<Planted>) -> Vec<&'static str> {
    Search::new(design, planted).checker().spawn_bfs().join().discoveries().into_keys().collect()
}

#[test]
fn fixed_witnesses_go_on_and_flag_each_second_winner() {
    assert_eq!(broken(Design::FixedWitnesses, None), [ONE_WINNER]);
}

#[test]
fn a_majority_goes_on_and_has_one_winner() {
    assert_eq!(broken(Design::Majority, None), [""; 0]);
}

/// A core of five has four voters while it replaces one.
#[test]
fn a_core_has_one_winner_but_two_deaths_can_stop_it() {
    for size in [3, 5] {
        assert_eq!(broken(Design::Core(size), None), [GOES_ON]);
    }
}

#[test]
fn each_planted_fault_gives_a_second_winner_without_a_flag() {
    for planted in [Planted::AnyThree, Planted::EarlyChoice, Planted::OldSetConfirms] {
        assert!(broken(Design::FixedWitnesses, Some(planted)).contains(&IS_FLAGGED));
    }
}
