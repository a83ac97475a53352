//! Agrees on the voter set: one instance of Paxos for each set number, carried by gossip. This module does no I/O.
//!
//! Each node publishes its [`Vote`] and reads those of the others, so there is no leader. A ballot adds or removes one
//! node. Half of the voters can be a quorum, so a quorum of the old set and one of the new set need not overlap. Two
//! rules close that gap:
//!
//! - A node that has promised a ballot needs a quorum of both sets.
//! - A node that has accepted a ballot does not vouch for a member that does not know the new set.

use std::collections::BTreeSet;

use super::gossip_peer::Phase;
use super::quorum::Voters;
use super::vote::{Ballot, Vote};

/// While dead voters are remembered, deaths alone do not shrink the set below this size. A smaller set might not
/// survive another death, and a dead host would not count when it returns.
const VOTERS_KEPT: usize = 3;

/// A write that a quorum has confirmed reaches the other members within this time, in milliseconds.
pub(super) const PROPAGATION_MS: u64 = 200;

/// A node that may own slots, as this node last heard of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Elector<'a> {
    pub node_id: &'a str,
    pub phase: Phase,
    /// It is in the view.
    pub present: bool,
    pub vote: &'a Vote,
}

/// This node's own state, as the input of one step.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub node_id: &'a str,
    pub phase: Phase,
    /// The time up to which it has all keys of the ready members. `None`: it lacks some.
    pub in_sync_ms: Option<u64>,
    pub has_lease: bool,
    /// Whether every slot has an owner in the view.
    pub slots_are_owned: &'a dyn Fn() -> bool,
    /// It has run for as long as dead members are remembered. So a voter that it does not know has been dead that long.
    pub knows_the_dead: bool,
    pub now_ms: u64,
}

/// This node's part in the agreement.
#[derive(Debug, Default)]
pub(super) struct Election {
    vote: Vote,
    /// The node ids of all ballots that this node has promised for this set. Any of them may have been chosen.
    changes: BTreeSet<String>,
    /// The time since which all members have promised this node's ballot.
    promised_ms: Option<u64>,
    /// `ephpm_kv.two_host_failover`
    pub failover: bool,
}

impl Election {
    /// The vote that this node publishes.
    pub fn vote(&self) -> &Vote {
        &self.vote
    }

    /// Whether a voter is removed as soon as it is dead.
    pub fn can_shrink(&self) -> bool {
        self.vote.number != 0 && self.vote.voters.len() > if self.failover { 2 } else { VOTERS_KEPT }
    }

    /// Replaces the set.
    pub fn install(&mut self, number: u64, voters: BTreeSet<String>) {
        self.vote = Vote::new(number, voters);
        self.changes.clear();
    }

    /// Goes on from the vote of an earlier node.
    pub fn resume(&mut self, vote: Vote) {
        self.changes = vote.promised.iter().chain(&vote.accepted).map(|ballot| ballot.node_id.clone()).collect();
        self.vote = vote;
    }

    /// The voters, and the nodes that a ballot may have added.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.vote.voters.union(&self.changes)
    }

    /// The sets in each of which this node now needs a quorum.
    pub fn voters(&self, is_present: impl Fn(&str) -> bool) -> Voters {
        self.joint(self.changes.iter().map(String::as_str), is_present)
    }

    fn joint<'a>(&self, changes: impl Iterator<Item = &'a str>, is_present: impl Fn(&str) -> bool) -> Voters {
        let sets = changes.map(|node_id| self.vote.after(node_id)).chain([self.vote.voters.clone()]);
        let voters = Voters::joint(sets.collect());
        if self.failover { voters.with_failover(is_present) } else { voters }
    }

    /// Whether a member with this vote could count a quorum that does not overlap those of this node's latest set.
    pub fn is_outdated(&self, theirs: &Vote) -> bool {
        let next = |vote: &Vote, ballot: &Option<Ballot>| ballot.as_ref().map(|ballot| vote.after(&ballot.node_id));
        let accepted = next(&self.vote, &self.vote.accepted);
        let latest = accepted.as_ref().unwrap_or(&self.vote.voters);
        let knows = theirs.voters == *latest || next(theirs, &theirs.promised).as_ref() == Some(latest);
        self.vote.number != 0 && theirs.rank() <= self.vote.rank() && !knows
    }

    /// Adopts the highest-ranked set of the members in the view. If there is none, uses the default voters in `seen`.
    /// `me` is this node's id, or `None` if it does not vote.
    pub fn follow(&mut self, me: Option<&str>, others: &[Elector<'_>], seen: BTreeSet<String>) {
        // A set without any known node belongs to a cluster that has ended. New hosts must not pass it on.
        let mut known: BTreeSet<&str> = others.iter().map(|other| other.node_id).collect();
        known.extend(me);
        let is_valid = |vote: &&Vote| vote.number != 0 && vote.voters.iter().any(|voter| known.contains(&**voter));
        let present = || others.iter().filter(|other| other.present).map(|other| other.vote);
        // A client can outlive its cluster and meet a new one.
        let own = (me.is_some() || present().next().is_none()).then_some(&self.vote);
        match present().chain(own).filter(is_valid).max_by_key(|vote| vote.rank()) {
            Some(best) if best.rank() == self.vote.rank() => {}
            Some(best) => self.install(best.number, best.voters.clone()),
            None => self.install(0, seen),
        }
    }

    /// Proposes, promises, accepts and installs, as far as the votes of the `others` allow.
    pub fn take_part(&mut self, me: Facts<'_>, others: &[Elector<'_>]) {
        loop {
            let before = self.vote.clone();
            let mut all = others.to_vec();
            all.push(Elector { node_id: me.node_id, phase: me.phase, present: true, vote: &before });
            self.step(me, &all);
            if self.vote == before {
                return;
            }
        }
    }

    fn step(&mut self, me: Facts<'_>, all: &[Elector<'_>]) {
        let agrees = |elector: &Elector<'_>| elector.vote.rank() == self.vote.rank();
        if self.vote.number == 0 {
            // The first set has no set before it, so it needs all of its voters.
            let is_there = |voter: &String| find(all, voter).is_some_and(|voter| voter.present && agrees(voter));
            if self.vote.voters.contains(me.node_id) && self.vote.voters.iter().all(is_there) {
                self.vote.number = 1;
            }
            return;
        }
        let votes = || all.iter().filter(|elector| agrees(elector)).map(|elector| elector.vote);
        let accepted = votes().filter_map(|vote| vote.accepted.as_ref()).max();
        let has_accepted = |elector: &Elector<'_>| agrees(elector) && elector.vote.accepted.as_ref() == accepted;
        if let Some(chosen) = accepted.filter(|ballot| self.decides(&ballot.node_id, all, has_accepted)) {
            return self.install(self.vote.number.saturating_add(1), self.vote.after(&chosen.node_id));
        }
        let ballot = match (votes().filter_map(|vote| vote.promised.as_ref()).max(), accepted) {
            // An accepted ballot may have been chosen, so every later ballot proposes the same change.
            (Some(highest), Some(accepted)) if highest.node_id != accepted.node_id => {
                Ballot { round: highest.round.saturating_add(1), ..accepted.clone() }
            }
            (Some(highest), _) => highest.clone(),
            (None, _) => match self.next_change(me, all) {
                Some(node_id) => Ballot { round: 1, node_id },
                None => return,
            },
        };
        let has_promised = |elector: &Elector<'_>| agrees(elector) && elector.vote.promised.as_ref() == Some(&ballot);
        if self.vote.promised.as_ref() != Some(&ballot) {
            self.changes.insert(ballot.node_id.clone());
            (self.vote.promised, self.promised_ms) = (Some(ballot), None);
        } else if self.decides(&ballot.node_id, all, has_promised)
            // A member that has not promised yet would lose its lease for a moment.
            && all.iter().filter(|elector| elector.present && !elector.phase.leaves()).all(has_promised)
            && self.has_data_for(&ballot.node_id, me, all)
        {
            self.vote.accepted = Some(ballot);
        }
    }

    /// Whether this node has all writes that quorums of the old set confirmed. Call it after all members have promised.
    fn has_data_for(&mut self, change: &str, me: Facts<'_>, all: &[Elector<'_>]) -> bool {
        // If the ballot removes a voter, its slots have just moved, and their new owners are resending every key.
        let wait_ms = if self.vote.voters.contains(change) { PROPAGATION_MS } else { 0 };
        let since_ms = *self.promised_ms.get_or_insert(me.now_ms) + wait_ms;
        me.in_sync_ms.is_some_and(|at_ms| at_ms >= since_ms) && self.owners_have_all(me, all)
    }

    /// Whether the owners in the view have all confirmed writes. Without the lease they may have taken over a missing
    /// voter's slots without its data. A leaving node is exempt: it has given up its lease, and decides nothing alone.
    fn owners_have_all(&self, me: Facts<'_>, all: &[Elector<'_>]) -> bool {
        let is_whole = || !self.vote.voters.iter().any(|voter| is_dead(all, voter));
        (me.has_lease || me.phase.leaves() || is_whole()) && (me.slots_are_owned)()
    }

    /// Whether the nodes that match `pick` can decide a ballot: a quorum of both sets, or all that are not leaving.
    fn decides(&self, change: &str, all: &[Elector<'_>], pick: impl Fn(&Elector<'_>) -> bool) -> bool {
        let picks = |node_id: &str| find(all, node_id).is_some_and(&pick);
        let stays = |node_id: &str| !find(all, node_id).is_some_and(|elector| elector.phase.leaves());
        let both = self.joint([change].into_iter(), |node_id| find(all, node_id).is_some_and(|it| it.present));
        both.is_quorum(picks) || both.any(stays) && !both.any(|node_id| stays(node_id) && !picks(node_id))
    }

    /// The node that this node proposes to add or remove. Dead voters go first, while a leaving node can still vote.
    fn next_change(&self, me: Facts<'_>, all: &[Elector<'_>]) -> Option<String> {
        let voters = &self.vote.voters;
        let first = |pick: &dyn Fn(&&Elector<'_>) -> bool| all.iter().filter(pick).map(|it| it.node_id).min();
        let joiner = first(&|it| it.present && it.phase == Phase::Ready && !voters.contains(it.node_id));
        let leaver = first(&|it| it.phase.leaves() && voters.contains(it.node_id));

        let is_forgotten = me.knows_the_dead && voters.iter().any(|voter| find(all, voter).is_none());
        let must_go = self.can_shrink() || joiner.or(leaver).is_some() || is_forgotten;
        let change = voters
            .iter()
            .find(|voter| is_dead(all, voter))
            .filter(|_| must_go)
            .map(String::as_str)
            .or(joiner)
            .or(leaver)?;
        // A ballot that cannot pass would only make the quorum harder to get.
        let can_pass =
            me.phase == Phase::Ready && me.in_sync_ms.is_some() && self.decides(change, all, |elector| elector.present);
        (can_pass && self.owners_have_all(me, all)).then(|| change.to_owned())
    }
}

/// Whether a node is out of the view without a graceful leave.
fn is_dead(all: &[Elector<'_>], node_id: &str) -> bool {
    find(all, node_id).is_none_or(|it| !it.present && !it.phase.leaves())
}

fn find<'a, 'b>(all: &'a [Elector<'b>], node_id: &str) -> Option<&'a Elector<'b>> {
    all.iter().find(|elector| elector.node_id == node_id)
}

#[cfg(test)]
mod tests;
