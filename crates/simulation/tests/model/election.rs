//! Checks the election alone, with any view in each step and with old votes in flight, up to a number of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_net::cluster::election::{Election, Elector, Facts};
use kv_net::cluster::{Phase, Vote, Voter, VoterSet, Voters, new_voter_id};
use kv_store::zone::Zone;
use stateright::{Checker, HasDiscoveries, Model, Property};

const ONE_SET: &str = "a number has one voter set";
const ONE_SIDE: &str = "at most one side of a partition has a quorum";

/// The depth that stateright takes for no limit.
const ALL_STEPS: usize = 0;

#[derive(Clone, Debug, Hash, PartialEq)]
struct Host {
    voter: Voter,
    election: Election,
    /// What it has last heard under each other name. That may be the vote of a host that has since restarted.
    heard: BTreeMap<String, Arc<(Voter, Vote)>>,
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct State {
    hosts: Vec<Arc<Host>>,
    /// Every set that any host has had, with its number.
    chosen: BTreeSet<(u64, VoterSet)>,
    /// The voters that have lost their memory.
    lost: BTreeSet<Voter>,
    restarts: u8,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    /// A host has the hosts of a bit mask in its view, reads the votes of those in a second mask, and votes.
    Step { host: usize, view: u8, reads: u8 },
    /// A new node goes on from the text in the segment.
    RestartNode(usize),
    /// The host comes back without its segment.
    RestartEmpty(usize),
}

#[derive(Clone, Copy, Debug)]
struct Cluster {
    hosts: usize,
    first_voters: usize,
    restarts: u8,
    last_number: u64,
    /// A host may act on an old vote of one host and a new vote of another. That makes too many states to try them all.
    has_old_votes: bool,
    /// The planted fault: a host that comes back empty votes as its predecessor.
    keeps_voter_id: bool,
    /// The last host has the name of the first, and this port. The first host's own port, 0, is a planted fault.
    namesake_port: Option<u16>,
}

fn has(mask: u8, host: usize) -> bool {
    mask & 1 << host != 0
}

impl State {
    fn among(&self, mask: u8) -> impl Iterator<Item = &Arc<Host>> {
        self.hosts.iter().enumerate().filter(move |(at, _)| has(mask, *at)).map(|(_, host)| host)
    }

    fn step(&mut self, me: usize, view: u8, reads: u8) {
        let mut host = Host::clone(&self.hosts[me]);
        for other in self.among(reads) {
            host.heard
                .insert(other.voter.node_id.clone(), Arc::new((other.voter.clone(), other.election.vote.clone())));
        }
        let is_present = |node_id: &str| self.among(view).any(|other| other.voter.node_id == node_id);
        let others: Vec<Elector<'_>> = host
            .heard
            .iter()
            .map(|(name, said)| Elector {
                voter: &said.0,
                phase: Phase::Ready,
                present: is_present(name),
                vote: &said.1,
            })
            .collect();
        // The data never holds a ballot up, and a dead voter may always go.
        let facts = Facts {
            voter: &host.voter,
            phase: Phase::Ready,
            in_sync_ms: Some(u64::MAX),
            has_lease: true,
            slots_are_owned: &|| true,
            knows_the_dead: true,
            now_ms: 0,
        };
        host.election.follow(Some(&host.voter), &others, BTreeSet::new());
        host.election.take_part(facts, &others);
        let Vote { number, voters, .. } = &host.election.vote;
        self.chosen.extend((*number != 0).then(|| (*number, voters.clone())));
        self.hosts[me] = Arc::new(host);
    }

    /// Whether a quorum of some set would have lost its memory with this host. Then no invariant is promised.
    fn would_lose_a_quorum(&self, host: usize) -> bool {
        let is_lost = |voter: &Voter| *voter == self.hosts[host].voter || self.lost.contains(voter);
        let votes = self.hosts.iter().map(|host| &host.election.vote);
        let mut sets = votes.flat_map(|vote| vote.changes.iter().map(|it| vote.after(it)).chain([vote.voters.clone()]));
        sets.any(|set| {
            let voters: Voters = set.iter().map(|voter| voter.node_id.clone()).collect();
            voters.is_quorum(|node_id| set.iter().any(|voter| voter.node_id == node_id && is_lost(voter)))
        })
    }

    /// Whether a host of `side` gets a quorum from the hosts of that side that vouch for it.
    fn has_quorum(&self, side: u8) -> bool {
        self.among(side).any(|me| {
            let named = |node_id: &str| [me].into_iter().chain(self.among(side)).find(|it| it.voter.node_id == node_id);
            let vouches = |other: &Arc<Host>| other == me || !other.election.is_outdated(&me.election.vote);
            let voters = me.election.voters(|node_id| named(node_id).map(|host| host.voter.id));
            voters.is_quorum(|node_id| named(node_id).is_some_and(vouches))
        })
    }
}

impl Model for Cluster {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let voter = |at: usize| {
            let namesake = self.namesake_port.filter(|_| at == self.hosts - 1).map(|port| (0, port));
            let (name, port) = namesake.unwrap_or((at as u8, at as u16));
            let id = new_voter_id(Zone::NONE, ([10, 0, 0, 1], port).into(), at as u64);
            Voter { node_id: char::from(b'a' + name).into(), id }
        };
        let first = Vote::new(1, (0..self.first_voters).map(voter).collect());
        let host = |at| {
            let mut election = Election::default();
            election.vote = first.clone();
            Arc::new(Host { voter: voter(at), election, heard: BTreeMap::new() })
        };
        let (hosts, chosen) = ((0..self.hosts).map(host).collect(), [(1, first.voters.clone())].into());
        vec![State { hosts, chosen, lost: BTreeSet::new(), restarts: 0 }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // A view has each name once.
        let has_both = |mask: u8| self.namesake_port.is_some() && has(mask, 0) && has(mask, self.hosts - 1);
        for host in 0..self.hosts {
            for view in (0..1 << self.hosts).filter(|view| !has(*view, host) && !has_both(view | 1 << host)) {
                let reads = (0..=view).filter(|reads| *reads == view || self.has_old_votes && reads & !view == 0);
                actions.extend(reads.map(|reads| Action::Step { host, view, reads }));
            }
            if state.restarts < self.restarts {
                actions.push(Action::RestartNode(host));
                actions.extend((!state.would_lose_a_quorum(host)).then_some(Action::RestartEmpty(host)));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        let (at, is_empty) = match action {
            Action::Step { host, view, reads } => {
                state.step(host, view, reads);
                if !self.has_old_votes {
                    let heard = Arc::make_mut(&mut state.hosts[host]).heard.values_mut();
                    heard.for_each(|said| Arc::make_mut(said).1 = Vote::default());
                }
                return Some(state);
            }
            Action::RestartNode(at) => (at, false),
            Action::RestartEmpty(at) => (at, true),
        };
        let (mut voter, mut election) = (state.hosts[at].voter.clone(), Election::default());
        if is_empty {
            state.lost.insert(voter.clone());
            voter.id += u64::from(!self.keeps_voter_id);
        } else {
            election.vote = Vote::parse(&state.hosts[at].election.vote.to_string())?;
        }
        state.hosts[at] = Arc::new(Host { voter, election, heard: BTreeMap::new() });
        state.restarts += 1;
        Some(state)
    }

    fn within_boundary(&self, state: &State) -> bool {
        let mut ballots = state.hosts.iter().filter_map(|host| host.election.vote.promised.as_ref());
        state.chosen.iter().all(|(number, _)| *number <= self.last_number) && ballots.all(|ballot| ballot.round <= 2)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_SET, |_, state: &State| {
                state.chosen.iter().zip(state.chosen.iter().skip(1)).all(|(one, next)| one.0 != next.0)
            }),
            Property::always(ONE_SIDE, |cluster: &Self, state: &State| {
                !(1..1 << (cluster.hosts - 1)).any(|side| state.has_quorum(side) && state.has_quorum(!side))
            }),
            Property::sometimes("the last set is chosen", |cluster: &Self, state: &State| {
                state.chosen.iter().any(|(number, _)| *number == cluster.last_number)
            }),
        ]
    }
}

const THREE: Cluster = Cluster {
    hosts: 3,
    first_voters: 3,
    restarts: 1,
    last_number: 3,
    has_old_votes: false,
    keeps_voter_id: false,
    namesake_port: None,
};

fn check(cluster: Cluster, steps: usize) -> impl Checker<Cluster> {
    cluster.checker().target_max_depth(steps).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join()
}

#[test]
fn a_namesake_beside_a_running_voter_gives_no_second_quorum() {
    let with_port = |port| Cluster { first_voters: 2, restarts: 0, namesake_port: Some(port), ..THREE };
    let found = check(with_port(0), ALL_STEPS);
    assert!(found.discovery(ONE_SET).or(found.discovery(ONE_SIDE)).is_some(), "the planted fault is found");
    check(with_port(9), ALL_STEPS).assert_properties();
}

#[test]
#[ignore = "make election"]
fn any_views_give_one_set_for_each_number_and_one_quorum() {
    let found = check(Cluster { keeps_voter_id: true, ..THREE }, ALL_STEPS);
    let path = found.discovery(ONE_SET).or(found.discovery(ONE_SIDE)).expect("the planted fault is found");
    println!("the planted fault is found: {:?}", path.into_actions());
    for (cluster, steps) in [
        (THREE, ALL_STEPS),
        (Cluster { first_voters: 2, ..THREE }, ALL_STEPS),
        (Cluster { last_number: 2, has_old_votes: true, ..THREE }, 6),
    ] {
        let checked = check(cluster, steps);
        println!("{cluster:?}: {} states, up to {} steps", checked.unique_state_count(), checked.max_depth());
        checked.assert_properties();
    }
}
