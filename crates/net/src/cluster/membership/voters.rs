//! Connects the election to the known nodes, and computes the voters of a view.

use std::collections::{BTreeMap, BTreeSet};

use super::{ABANDONS_SLOTS, Departure, KnownNode, Membership};
use crate::cluster::election::{Elector, Facts};
use crate::cluster::{GossipPeer, Phase, Vote, Voter, Voters};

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
        let members = self.with_voters();
        let others: Vec<Elector<'_>> = members.iter().map(elector).collect();
        // A node that is refused as a duplicate must not vote.
        let me = (!self.me.client && self.refused(now_ms).is_none()).then(|| self.me.voter());
        let mut election = self.election.clone();
        if self.phase.leaves() {
            election.follow_while_leaving(me.as_ref(), &others);
        } else {
            election.follow(me.as_ref(), &others, self.other_founders(ran_ms, now_ms).chain(me.clone()).collect());
        }
        let sees_quorum = || election.voters(|it| self.id_in_view(it)).is_quorum(|it| self.id_in_view(it).is_some());
        let must_pull = self.is_provisional && sees_quorum();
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
            let (phase, in_sync_ms) = (self.phase, self.in_sync_ms);
            let facts = Facts { voter, phase, in_sync_ms, has_lease, slots_are_owned, knows_the_dead, now_ms };
            election.take_part(facts, &others);
        }
        self.election = election;
    }

    /// See [`Election::cast_last_vote`](crate::cluster::election::Election::cast_last_vote). Call [`Self::elect`] no more.
    pub fn cast_last_vote(&mut self) -> Vote {
        let members = self.with_voters();
        let others: Vec<Elector<'_>> = members.iter().map(elector).collect();
        let mut election = self.election.clone();
        election.cast_last_vote(&self.me.voter(), &others);
        self.election = election;
        self.vote().clone()
    }

    fn with_voters(&self) -> Vec<(&KnownNode, Voter)> {
        self.members().map(|known| (known, known.peer.info.voter())).collect()
    }

    /// The other members that this node proposes for the first set, when it has run for `ran_ms`.
    fn other_founders(&self, ran_ms: u64, now_ms: u64) -> impl Iterator<Item = Voter> {
        let staying = || self.members().filter(|known| !known.peer.phase.leaves());
        let are_few = 2 * staying().filter(|known| !known.in_view()).count() <= staying().count();
        let kept_ms = if are_few { FEW_FOUNDERS_KEPT_MS } else { FOUNDER_KEPT_MS };
        let known = staying().filter(move |known| known.in_view() || now_ms < known.last_heard_ms + kept_ms);
        // The previous node of this segment has proposed these, and they may have agreed.
        let inherits = self.vote().number == 0 && ran_ms < kept_ms;
        let inherited = self.vote().voters.iter().filter(move |voter| inherits && self.is_unknown(voter));
        known.map(|known| known.peer.info.voter()).chain(inherited.cloned())
    }

    fn is_unknown(&self, voter: &Voter) -> bool {
        voter.node_id != self.me.node_id && !self.known.contains_key(&voter.node_id)
    }

    /// Removes voters without a quorum, because an operator knows that they are dead. An error means no change.
    pub fn forget(&mut self, node_ids: &[String]) -> Result<(), String> {
        let Vote { number, voters, left, .. } = self.vote().clone();
        let mut voters = BTreeSet::clone(&voters);
        if self.me.client {
            return Err("this node is a client: call it on a member, as root or as the user of PHP".to_owned());
        }
        if number == 0 {
            return Err("the hosts have agreed on no voter set yet".to_owned());
        }
        let missing = self.missing();
        if let Some(node_id) = node_ids.iter().find(|node_id| !missing.contains(node_id)) {
            return Err(match self.id_in_view(node_id) {
                Some(_) => format!("{node_id:?} is alive"),
                None => format!("{node_id:?} is not a voter; the missing voters are {missing:?}"),
            });
        }
        voters.retain(|voter| !node_ids.contains(&voter.node_id) && !self.is_replaced(voter));
        voters.retain(|voter| !left.contains(voter));
        if voters.is_empty() {
            let present = self.members().filter(|known| known.in_view() && !known.peer.phase.leaves());
            voters.extend(present.map(|known| known.peer.info.voter()).chain([self.me.voter()]));
        }
        // The next number may belong to a ballot that the dead hosts have decided.
        self.election.vote = Vote::new(number.saturating_add(2), voters.into());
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
        for known in self.members().filter(|known| known.peer.phase.leaves()) {
            let (peer, voter) = (&known.peer, known.peer.info.voter());
            let has_ended = peer.phase == Phase::Gone || peer.vote.left.contains(&voter);
            if has_ended && (known.in_view() || self.vote().counts(&voter)) {
                let abandons = peer.numbers.contains_key(ABANDONS_SLOTS);
                left.insert(voter, if abandons { Departure::Abandoned } else { Departure::HandedOver });
            }
        }
        left
    }

    /// Whether any other member that is in the view or a voter matches `pick`.
    pub(super) fn any_counts(&self, pick: impl Fn(&GossipPeer) -> bool) -> bool {
        self.members()
            .any(|known| pick(&known.peer) && (known.in_view() || self.vote().counts(&known.peer.info.voter())))
    }

    pub(super) fn outdated(&self) -> BTreeSet<String> {
        let is_outdated = |known: &&KnownNode| known.in_view() && self.election.is_outdated(&known.peer.vote);
        self.members().filter(is_outdated).map(|known| known.peer.info.node_id.clone()).collect()
    }

    fn members(&self) -> impl Iterator<Item = &KnownNode> {
        self.known.values().filter(|known| !known.peer.info.client)
    }

    /// The voter id of the node with this name in the view.
    pub(super) fn id_in_view(&self, node_id: &str) -> Option<u64> {
        let other = || self.known.get(node_id).filter(|known| known.in_view()).map(|known| &known.peer.info);
        Some(&self.me).filter(|me| me.node_id == node_id).or_else(other).map(|info| info.voter_id)
    }

    fn is_present(&self, voter: &Voter) -> bool {
        self.id_in_view(&voter.node_id) == Some(voter.id)
    }

    fn is_replaced(&self, voter: &Voter) -> bool {
        self.id_in_view(&voter.node_id).is_some_and(|id| voter.is_replaced_by(id))
    }
}

fn elector<'a>((known, voter): &'a (&KnownNode, Voter)) -> Elector<'a> {
    Elector { voter, phase: known.peer.phase, present: known.in_view(), vote: &known.peer.vote }
}
