//! Computes the voters of a view: the agreed set, or the default voters while no set is agreed.

use std::collections::BTreeSet;

use super::{KnownNode, Membership};
use crate::cluster::election::{Elector, Facts};
use crate::cluster::{Phase, Vote, Voters};

impl Membership {
    /// Sets `ephpm_kv.two_host_failover`.
    pub fn set_failover(&mut self, failover: bool) {
        self.election.failover = failover;
    }

    /// Goes on from the vote of this segment's previous node. Without it, this node could give a quorum to an earlier
    /// voter set or to a new cluster, while the other voters have one behind a partition.
    pub fn resume(&mut self, vote: Vote) {
        self.election.resume(vote);
    }

    /// Lets this node found a cluster although no seed has answered.
    pub fn start_alone(&mut self) {
        self.joined = true;
    }

    /// The vote that this node publishes.
    pub fn vote(&self) -> &Vote {
        self.election.vote()
    }

    /// Takes part in the agreement on the voter set. `slots_are_owned`: whether every slot has an owner in the view.
    pub fn elect(&mut self, has_lease: bool, slots_are_owned: &dyn Fn() -> bool, now_ms: u64) {
        let default_voters = self.default_voters(now_ms);
        let knows_the_dead = now_ms >= *self.started_ms.get_or_insert(now_ms) + self.remember_ms;
        let hosts = self.known.values().filter(|known| !known.peer.info.client);
        // A host of a release without voter sets counts the default voters, and all hosts must count alike.
        if hosts.clone().any(|known| known.peer.vote.is_none() && (known.default_voter || known.in_view())) {
            return self.election.install(0, default_voters);
        }
        let others: Vec<Elector<'_>> = hosts.filter_map(elector).collect();
        // A node that is refused as a duplicate must not vote.
        let me = (!self.me.client && self.refused(now_ms).is_none()).then_some(self.me.node_id.as_str());
        self.election.follow(me, &others, default_voters);
        if let Some(node_id) = me {
            // `slots_are_owned` reflects the last view. It is out of date if a member has died since.
            let in_force =
                self.view.iter().flat_map(|view| &view.members).all(|member| self.is_present(&member.info.node_id));
            let slots_are_owned = &|| in_force && slots_are_owned();
            let facts = Facts {
                node_id,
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

    /// Removes voters without a quorum, because an operator knows that they are dead. An error means no change.
    pub fn forget(&mut self, node_ids: &[String]) -> Result<(), String> {
        let Vote { number, mut voters, .. } = self.vote().clone();
        if self.me.client {
            return Err("this node is a client: call it on a member, as root or as the user of PHP".to_owned());
        }
        if number == 0 {
            return Err("the hosts have agreed on no voter set: a dead host counts for 10 minutes".to_owned());
        }
        for node_id in node_ids {
            if self.is_present(node_id) {
                return Err(format!("{node_id:?} is alive"));
            }
            if !self.missing().contains(node_id) {
                return Err(format!("{node_id:?} is not a voter; the missing voters are {:?}", self.missing()));
            }
        }
        voters.retain(|voter| !node_ids.contains(voter));
        voters.insert(self.me.node_id.clone());
        // The next number may belong to a ballot that the dead hosts have decided.
        self.election.install(number.saturating_add(2), voters);
        Ok(())
    }

    /// Whether this node is a voter and no dead voter awaits removal. Then the set is prepared for the next death.
    pub fn has_its_vote(&self) -> bool {
        self.vote().voters.contains(&self.me.node_id) && (!self.election.can_shrink() || self.missing().is_empty())
    }

    /// The voters that are not in the view.
    pub fn missing(&self) -> Vec<String> {
        self.election.names().filter(|voter| !self.is_present(voter)).cloned().collect()
    }

    pub(super) fn voters(&mut self, now_ms: u64) -> Voters {
        if self.vote().number == 0 {
            self.election.install(0, self.default_voters(now_ms));
        }
        self.election.voters(|node_id| self.is_present(node_id))
    }

    pub(super) fn outdated(&self) -> BTreeSet<String> {
        let members = self.known.values().filter(|known| known.in_view() && !known.peer.info.client);
        let outdated = members.filter_map(elector).filter(|member| self.election.is_outdated(member.vote));
        outdated.map(|member| member.node_id.to_owned()).collect()
    }

    fn is_present(&self, node_id: &str) -> bool {
        node_id == self.me.node_id || self.known.get(node_id).is_some_and(KnownNode::in_view)
    }

    fn default_voters(&self, now_ms: u64) -> BTreeSet<String> {
        let mine = (self.phase == Phase::Ready && !self.me.client).then_some(&self.me.node_id);
        let remembered =
            |known: &&KnownNode| known.in_view() || now_ms.saturating_sub(known.last_heard_ms) < self.remember_ms;
        let others = self.known.values().filter(|known| known.default_voter).filter(remembered);
        others.map(|known| &known.peer.info.node_id).chain(mine).cloned().collect()
    }
}

fn elector(known: &KnownNode) -> Option<Elector<'_>> {
    let peer = &known.peer;
    Some(Elector {
        node_id: &peer.info.node_id,
        phase: peer.phase,
        present: known.in_view(),
        vote: peer.vote.as_ref()?,
    })
}
