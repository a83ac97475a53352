//! Connects the election to the known nodes, and computes the voters of a view.

use std::collections::{BTreeMap, BTreeSet};

use super::{ABANDONS_SLOTS, Departure, KnownNode, Membership};
use crate::cluster::election::{Elector, Facts};
use crate::cluster::{Phase, Vote, Voter, VoterSet, Voters};

/// A founder that falls silent may have agreed to the first voter set. The others wait this many milliseconds for it.
const FOUNDER_KEPT_MS: u64 = 10_000;

/// The same if the silent founders are fewer than the others, so that the larger side of a partition founds first.
const FEW_FOUNDERS_KEPT_MS: u64 = 7_000;

impl Membership {
    /// Sets `ephpm_kv.two_host_failover`.
    pub fn set_failover(&mut self, failover: bool) {
        self.election.failover = failover;
    }

    /// Goes on from the vote of the previous node with this node's voter id.
    pub fn resume(&mut self, vote: Vote) {
        self.election.vote = vote;
    }

    /// Lets this node found a cluster although no seed has answered.
    pub fn start_alone(&mut self) {
        self.joined = true;
    }

    /// The vote that this node publishes.
    pub fn vote(&self) -> &Vote {
        &self.election.vote
    }

    /// Takes part in the agreement on the voter set. `slots_are_owned`: whether every slot has an owner in the view.
    pub fn elect(&mut self, has_lease: bool, slots_are_owned: &dyn Fn() -> bool, now_ms: u64) {
        let ran_ms = now_ms.saturating_sub(*self.started_ms.get_or_insert(now_ms));
        let knows_the_dead = ran_ms >= self.remember_ms;
        let others = electors(&self.known);
        // A node that is refused as a duplicate must not vote.
        let me = (!self.me.client && self.refused(now_ms).is_none()).then(|| self.me.voter());
        if self.phase.leaves() {
            self.election.follow_while_leaving(me.as_ref(), &others);
        } else {
            let founders = self.other_founders(ran_ms, now_ms).chain(me.clone()).collect();
            self.election.follow(me.as_ref(), &others, founders);
        }
        let must_pull = self.is_provisional && self.sees_quorum(&self.voters());
        // A member that has accepted a ballot vouches for this node only after its promise, and the pull needs that.
        let must_promise = others.iter().any(|other| other.present && other.vote.accepted.is_some());
        let abstains = self.is_resending || must_pull && !must_promise;
        if let Some(voter) = me.as_ref().filter(|_| !abstains) {
            // The caller's facts reflect the last view. They are out of date if a member has died or come since.
            let in_force = self.view.as_ref().is_none_or(|last| {
                last.members.iter().all(|member| self.is_present(&member.info.voter()))
                    && others.iter().filter(|it| it.present).all(|it| last.member(&it.voter.node_id).is_some())
            });
            let slots_are_owned = &|| in_force && !must_pull && slots_are_owned();
            let facts = Facts {
                voter,
                phase: self.phase,
                in_sync_ms: self.in_sync_ms,
                has_lease,
                slots_are_owned,
                knows_the_dead,
                now_ms,
            };
            self.election.take_part(facts, &others);
        }
    }

    /// See [`Election::cast_last_vote`](crate::cluster::election::Election::cast_last_vote). Call [`Self::elect`] no more.
    pub fn cast_last_vote(&mut self) -> Vote {
        self.election.cast_last_vote(&self.me.voter(), &electors(&self.known));
        self.vote().clone()
    }

    /// The other members that this node proposes for the first set, when it has run for `ran_ms`.
    fn other_founders(&self, ran_ms: u64, now_ms: u64) -> impl Iterator<Item = Voter> {
        let are_few = 2 * self.staying().filter(|known| !known.in_view()).count() <= self.staying().count();
        let kept_ms = if are_few { FEW_FOUNDERS_KEPT_MS } else { FOUNDER_KEPT_MS };
        let known = self.staying().filter(move |known| known.in_view() || now_ms < known.last_heard_ms + kept_ms);
        // The previous node of this segment has proposed these, and they may have agreed.
        let inherits = self.vote().number == 0 && ran_ms < kept_ms;
        let is_unknown = |node_id: &String| *node_id != self.me.node_id && !self.known.contains_key(node_id);
        let inherited = self.vote().voters.iter().filter(move |voter| inherits && is_unknown(&voter.node_id));
        known.map(|known| &known.voter).chain(inherited).cloned()
    }

    /// Removes voters without a quorum, because an operator knows that they are dead. An error means no change.
    pub fn forget(&mut self, node_ids: &[String]) -> Result<(), String> {
        let Vote { number, voters, left, .. } = self.vote();
        if self.me.client {
            return Err("this node is a client: call it on a member, as root or as the user of PHP".to_owned());
        }
        if *number == 0 {
            return Err("the hosts have agreed on no voter set yet".to_owned());
        }
        let missing = self.missing();
        if let Some(node_id) = node_ids.iter().find(|node_id| !missing.contains(node_id)) {
            return Err(match self.id_in_view(node_id) {
                Some(_) => format!("{node_id:?} is alive"),
                None => format!("{node_id:?} is not a voter; the missing voters are {missing:?}"),
            });
        }
        let stays =
            |voter: &&Voter| !node_ids.contains(&voter.node_id) && !self.is_replaced(voter) && !left.contains(voter);
        let mut voters: VoterSet = voters.iter().filter(stays).cloned().collect();
        if voters.is_empty() {
            let present = self.staying().filter(|known| known.in_view());
            voters = present.map(|known| known.voter.clone()).chain([self.me.voter()]).collect();
        }
        // The next number may belong to a ballot that the dead hosts have decided.
        self.election.vote = Vote::new(number.saturating_add(2), voters);
        Ok(())
    }

    /// Whether this node is a voter and no dead voter awaits removal. Then the set is prepared for the next death.
    pub fn has_its_vote(&self) -> bool {
        let is_voter = self.vote().number != 0 && self.vote().voters.contains(&self.me.voter());
        is_voter && (!self.election.can_shrink() || self.missing().is_empty())
    }

    /// The node ids of the voters that are neither in the view nor replaced. The view may have a namesake of one.
    pub fn missing(&self) -> Vec<String> {
        let missing = self.vote().candidates().filter(|voter| !self.is_present(voter) && !self.is_replaced(voter));
        missing.map(|voter| voter.node_id.clone()).collect()
    }

    pub(super) fn voters(&self) -> Voters {
        self.election.voters(|node_id| self.id_in_view(node_id))
    }

    /// The voters and the members in the view that have ended their leave.
    pub(super) fn left(&self) -> BTreeMap<Voter, Departure> {
        let named = self.vote().left.iter().filter(|voter| self.vote().counts(voter));
        let mut left: BTreeMap<_, _> = named.map(|voter| (voter.clone(), Departure::HandedOver)).collect();
        for KnownNode { peer, voter, .. } in self.counted() {
            if peer.phase == Phase::Gone || peer.phase == Phase::Leaving && peer.vote.left.contains(voter) {
                let abandons = peer.numbers.contains_key(ABANDONS_SLOTS);
                left.insert(voter.clone(), if abandons { Departure::Abandoned } else { Departure::HandedOver });
            }
        }
        left
    }

    /// Whether the view has a quorum of `voters`.
    pub(super) fn sees_quorum(&self, voters: &Voters) -> bool {
        voters.is_quorum(|node_id| self.id_in_view(node_id).is_some())
    }

    /// The other members that are in the view or voters.
    pub(super) fn counted(&self) -> impl Iterator<Item = &KnownNode> {
        self.members().filter(|known| known.in_view() || self.vote().counts(&known.voter))
    }

    pub(super) fn outdated(&self) -> BTreeSet<String> {
        let is_outdated = |known: &&KnownNode| known.in_view() && self.election.is_outdated(&known.peer.vote);
        self.members().filter(is_outdated).map(|known| known.voter.node_id.clone()).collect()
    }

    fn members(&self) -> impl Iterator<Item = &KnownNode> {
        self.known.values().filter(|known| !known.peer.info.client)
    }

    fn staying(&self) -> impl Iterator<Item = &KnownNode> {
        self.members().filter(|known| !known.peer.phase.leaves())
    }

    /// The voter id of the node with this name in the view.
    fn id_in_view(&self, node_id: &str) -> Option<u64> {
        if node_id == self.me.node_id {
            return Some(self.me.voter_id);
        }
        self.known.get(node_id).filter(|known| known.in_view()).map(|known| known.voter.id)
    }

    fn is_present(&self, voter: &Voter) -> bool {
        self.id_in_view(&voter.node_id) == Some(voter.id)
    }

    fn is_replaced(&self, voter: &Voter) -> bool {
        self.id_in_view(&voter.node_id).is_some_and(|id| voter.is_replaced_by(id))
    }
}

fn electors(known: &BTreeMap<String, KnownNode>) -> Vec<Elector<'_>> {
    let members = known.values().filter(|it| !it.peer.info.client);
    members
        .map(|it| Elector { voter: &it.voter, phase: it.peer.phase, present: it.in_view(), vote: &it.peer.vote })
        .collect()
}
