//! One node of the model: the real life cycle and election, with facts from a cluster without keys or clocks.
//!
//! Keys and slots move at once. Short waits are always over, and the long ones of a founder last as long as a partition.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_net::cluster::election::{self, Election, Elector};
use kv_net::cluster::{Phase, SeedsHeard, Vote, Voter, Voters};
use kv_node::lifecycle::{
    self, Action, Claims, Facts, Leave, Report, Round, SILENT_SEED_ROUNDS, Saved, Search, State, StopStep, Successors,
};
use kv_store::segment::position::{NEVER_JOINED, WakeState};

/// Longer than every wait, in milliseconds or rounds.
const LONG: u64 = 1_000_000;

/// A fault that the properties must find.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Planted {
    /// A voter that is leaving counts as gone.
    TrustPhase,
    NoLastVote,
}

/// What a snapshot keeps. Cluster time advances by one with each voter set.
#[derive(Clone, Debug, Default, Hash, PartialEq)]
pub struct Position {
    pub time: u64,
    pub voters: BTreeSet<String>,
    pub is_orderly: bool,
}

#[derive(Clone, Debug, Hash, PartialEq)]
pub struct Host {
    pub voter: Voter,
    pub state: State,
    pub election: Election,
    pub position: Position,
    has_joined: bool,
    has_lease: bool,
    /// By node id.
    heard: BTreeMap<String, Heard>,
}

/// What a node remembers of another. Of the votes it keeps only a last one, or there would be too many states.
#[derive(Clone, Debug, Hash, PartialEq)]
struct Heard {
    voter: Voter,
    leaves: bool,
    /// Only a node with a snapshot keeps this.
    was_ready: bool,
    last_vote: Vote,
}

/// What a node can reach.
pub struct Surroundings<'a> {
    pub view: Vec<&'a Host>,
    pub seeds_heard: SeedsHeard,
    pub is_whole: bool,
    pub planted: Option<Planted>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Deadline {
    Ahead,
    Passed,
}

impl Host {
    pub fn new(voter: Voter, wake: WakeState, position: Position, vote: Vote) -> Self {
        let mut election = Election::default();
        election.vote = vote;
        let state = State::new(wake);
        Self { voter, state, election, position, has_joined: false, has_lease: false, heard: BTreeMap::new() }
    }

    pub fn has_ended(&self) -> bool {
        self.state.has_reached(StopStep::Ended)
    }

    pub fn has_heard_end_of(&self, other: &Self) -> bool {
        self.heard.get(&other.voter.node_id).is_some_and(|heard| heard.last_vote == other.election.vote)
    }

    fn has_met_ready(&self, voter: &Voter) -> bool {
        self.heard.get(&voter.node_id).is_some_and(|heard| heard.was_ready && heard.voter == *voter)
    }

    fn is_ready(&self) -> bool {
        self.state.phase() == Phase::Ready
    }

    fn named<'a>(&'a self, view: &[&'a Self], node_id: &str) -> Option<&'a Self> {
        [self].into_iter().chain(view.iter().copied()).find(|host| host.voter.node_id == node_id)
    }

    fn voters(&self, view: &[&Self]) -> Voters {
        self.election.voters(|node_id| self.named(view, node_id).map(|host| host.voter.id))
    }

    /// Whether the nodes of `view` that vouch for this one give it a quorum.
    pub fn has_quorum(&self, view: &[&Self]) -> bool {
        let vouches = |other: &Self| {
            let agrees = other.voter == self.voter || !other.election.is_outdated(&self.election.vote);
            agrees && !other.has_ended()
        };
        !self.has_ended() && self.voters(view).is_quorum(|node_id| self.named(view, node_id).is_some_and(vouches))
    }

    /// One round of gossip.
    pub fn round(&mut self, around: &Surroundings<'_>) {
        if self.has_ended() {
            return self.elect(around);
        }
        self.has_joined |= !around.view.is_empty();
        self.elect(around);
        let mut before = self.clone();
        self.step(Facts::Seen(&before.gather(around)), around);
        loop {
            before = self.clone();
            self.step(Facts::Connected(&before.gather(around)), around);
            if self.state == before.state {
                break;
            }
        }
        let has_quorum = self.has_quorum(&around.view);
        self.has_lease = has_quorum && self.is_ready();
        let claims = Claims { elapsed_ms: LONG, holds_lease: has_quorum, has_quorum, ..Claims::default() };
        self.step(Facts::Claims(claims), around);
        if self.has_lease && self.position.time != 0 {
            self.position.voters = self.voters(&around.view).names();
            let times = around.view.iter().map(|other| other.position.time);
            self.position.time = times.fold(self.position.time, u64::max).max(1 + self.election.vote.number);
        }
    }

    fn elect(&mut self, around: &Surroundings<'_>) {
        for other in &around.view {
            let leaves = other.state.phase().leaves();
            let last_vote = match around.planted {
                Some(Planted::TrustPhase) if leaves => {
                    Vote { left: [other.voter.clone()].into(), ..other.election.vote.clone() }
                }
                _ if other.has_ended() => other.election.vote.clone(),
                _ => Vote::default(),
            };
            let was_ready = other.is_ready() || self.has_met_ready(&other.voter);
            let heard = Heard { voter: other.voter.clone(), leaves, was_ready, last_vote };
            self.heard.insert(other.voter.node_id.clone(), heard);
        }
        self.heard.values_mut().for_each(|heard| heard.was_ready &= self.state.copies.wake().has_snapshot());
        let mut others = Vec::new();
        for Heard { voter, leaves, last_vote, .. } in self.heard.values() {
            let phase = if *leaves { Phase::Leaving } else { Phase::Ready };
            others.push(match around.view.iter().find(|other| other.voter == *voter) {
                Some(it) => Elector { voter, phase: it.state.phase(), present: true, vote: &it.election.vote },
                None => Elector { voter, phase, present: false, vote: last_vote },
            });
        }
        if self.has_ended() {
            if around.planted != Some(Planted::NoLastVote) {
                self.election.cast_last_vote(&self.voter, &others);
            }
            return;
        }
        let founders = others.iter().filter(|it| !it.phase.leaves() && (it.present || !around.is_whole));
        let founders = founders.map(|it| it.voter).chain([&self.voter]).cloned().collect();
        if self.state.is_leaving() {
            self.election.follow_while_leaving(Some(&self.voter), &others);
        } else {
            self.election.follow(Some(&self.voter), &others, founders);
        }
        let facts = election::Facts {
            voter: &self.voter,
            phase: self.state.phase(),
            in_sync_ms: Some(LONG),
            has_lease: self.has_quorum(&around.view),
            slots_are_owned: &|| true,
            knows_the_dead: false,
            now_ms: 0,
        };
        self.election.take_part(facts, &others);
        // Without its timer, equal votes are equal states.
        let vote = std::mem::take(&mut self.election).vote;
        self.election.vote = vote;
    }

    fn report(&self, voters: &Voters) -> Report<'_> {
        Report {
            node_id: &self.voter.node_id,
            phase: self.state.phase(),
            wake: self.state.copies.wake(),
            is_running: self.has_lease,
            is_in_minority: self.is_ready() && self.election.vote.number != 0 && !self.has_lease,
            is_voter: voters.any(|voter| voter == self.voter.node_id),
            is_reachable: true,
            sends_batches: true,
            cluster_time: self.position.time,
            tombstones_ms: 1,
            ..Report::default()
        }
    }

    fn gather<'a>(&'a self, around: &Surroundings<'a>) -> Round<'a> {
        let voters = self.voters(&around.view);
        let is_lost =
            |it: &Voter| self.named(&around.view, &it.node_id).is_none() && !self.election.vote.left.contains(it);
        Round {
            me: self.report(&voters),
            others: around.view.iter().map(|other| other.report(&voters)).collect(),
            search: Search {
                has_joined: self.has_joined,
                steady_rounds: if around.is_whole { LONG } else { SILENT_SEED_ROUNDS },
                seeds_heard: around.seeds_heard,
                ..Search::default()
            },
            saved: Saved {
                voters: self.position.voters.clone(),
                is_orderly: self.position.is_orderly,
                ..Saved::default()
            },
            has_set: self.election.vote.number != 0,
            is_cut_off: !self.has_quorum(&around.view) && voters.all().any(|voter| is_lost(&voter)),
            has_lost_ready_voter: voters.all().filter(is_lost).any(|voter| self.has_met_ready(&voter)),
            replicas: 2,
            ..Round::default()
        }
    }

    /// One step of the leave.
    pub fn leave(&mut self, around: &Surroundings<'_>, deadline: Deadline) {
        let view = &around.view;
        let voters = self.voters(view);
        let stays = |node_id: &str| self.named(view, node_id).is_some_and(|host| !host.state.is_leaving());
        let is_any_ready = view.iter().any(|other| other.is_ready());
        let joins = |other: &&Self| other.state.stage.is_outside() && !other.state.copies.are_in_doubt();
        let waited_ms = if deadline == Deadline::Passed { LONG } else { 0 };
        let leave = Leave {
            timeout_ms: 2_000,
            elapsed_ms: waited_ms,
            in_step_ms: waited_ms,
            time_left: Duration::from_millis(LONG - waited_ms),
            has_quorum: voters.is_quorum(|node_id| self.named(view, node_id).is_some()),
            is_voter: voters.any(|voter| voter == self.voter.node_id),
            is_seen_leaving: true,
            quorum_stays: voters.is_quorum(stays),
            successors: Successors {
                is_any_ready,
                is_any_joining: view.iter().any(joins),
                is_any_away: voters.any(|voter| self.named(view, voter).is_none()),
                is_any_connected: true,
            },
            any_stays: is_any_ready,
            others_own_all: is_any_ready,
            has_delivered: true,
            is_acknowledged: true,
            ..Leave::default()
        };
        if self.has_lease && is_any_ready && self.position.time != 0 {
            let ready = view.iter().filter(|other| other.is_ready());
            self.position.voters.remove(&self.voter.node_id);
            self.position.voters.extend(ready.map(|other| other.voter.node_id.clone()));
        }
        self.has_lease = false;
        self.step(Facts::Leave(&leave), around);
    }

    fn step(&mut self, facts: Facts<'_>, around: &Surroundings<'_>) {
        let actions;
        (self.state, actions) = lifecycle::step(&self.state, facts);
        let members = || around.view.iter().filter(|other| !other.state.is_leaving()).map(|it| it.voter.clone());
        for action in actions {
            let vote = &mut self.election.vote;
            match action {
                Action::StartAlone => self.has_joined = true,
                Action::CheckCopies => self.step(Facts::CopiesChecked, around),
                Action::DropCopies(_) => {
                    self.position.time = NEVER_JOINED;
                    self.position.voters = around.view.iter().map(|other| other.voter.node_id.clone()).collect();
                }
                Action::ForgetVoters => {
                    *vote = Vote::new(vote.number + 2, members().chain([self.voter.clone()]).collect());
                }
                Action::CastLastVote => self.elect(around),
                _ => {}
            }
        }
    }
}
