//! Agrees on the voter set: one instance of Paxos for each set number, carried by gossip. This module does no I/O.
//!
//! Each node publishes its [`Vote`] and reads those of the others, so there is no leader. A ballot adds or removes one
//! voter. Half of the voters can be a quorum, so a quorum of the old set and one of the new set need not overlap. Two
//! rules close that gap:
//!
//! - A node that has promised a ballot needs a quorum of both sets.
//! - A node that has accepted a ballot does not vouch for a member that does not know the new set.

mod follow;

use super::VoterSet;
use super::gossip_peer::Phase;
use super::quorum::Voters;
use super::vote::{Ballot, Vote, Voter};

/// While dead voters are remembered, deaths alone do not shrink the set below this size. A smaller set might not
/// survive another death, and a dead host would not count when it returns.
const VOTERS_KEPT: usize = 3;

/// A write that a quorum has confirmed reaches the other members within this time, in milliseconds.
const PROPAGATION_MS: u64 = 200;

/// A node that may own slots, as this node last heard of it. No two have one node id, and a list is sorted by it.
#[derive(Clone, Copy, Debug)]
pub struct Elector<'a> {
    /// Its name in a voter set.
    pub voter: &'a Voter,
    /// Only a hint of which ballot to propose, and when.
    pub phase: Phase,
    /// It is in the view.
    pub present: bool,
    /// Its vote.
    pub vote: &'a Vote,
}

impl<'a> Elector<'a> {
    /// Its vote, if it will cast no other.
    fn last_vote(&self) -> Option<&'a Vote> {
        self.vote.left.contains(self.voter).then_some(self.vote)
    }
}

/// This node's own state, as the input of one step.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// Its name in a voter set.
    pub voter: &'a Voter,
    /// Its phase.
    pub phase: Phase,
    /// The time up to which it has all keys of the ready members. `None`: it lacks some.
    pub in_sync_ms: Option<u64>,
    /// It holds the lease.
    pub has_lease: bool,
    /// Whether every slot has an owner in the view.
    pub slots_are_owned: &'a dyn Fn() -> bool,
    /// It has run for as long as dead members are remembered. So a voter that it does not know has been dead that long.
    pub knows_the_dead: bool,
    /// Milliseconds of any monotonic clock.
    pub now_ms: u64,
}

/// This node's part in the agreement.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub struct Election {
    /// The vote that this node publishes. It is all that the next node of the segment needs.
    pub vote: Vote,
    /// The time since which all members have promised this node's ballot.
    promised_ms: Option<u64>,
    /// `ephpm_kv.two_host_failover`
    pub failover: bool,
}

impl Election {
    /// Whether a voter is removed as soon as it is dead.
    pub fn can_shrink(&self) -> bool {
        self.vote.number != 0 && self.vote.voters.len() > if self.failover { 2 } else { VOTERS_KEPT }
    }

    /// The sets in each of which this node now needs a quorum. `id_in_view` gives the voter id of a node in the view.
    pub fn voters(&self, id_in_view: impl Fn(&str) -> Option<u64>) -> Voters {
        if self.vote.number == 0 { Voters::default() } else { self.joint(self.vote.changes.iter(), id_in_view) }
    }

    fn joint<'a>(&self, changes: impl Iterator<Item = &'a Voter>, id_in_view: impl Fn(&str) -> Option<u64>) -> Voters {
        let sets = changes.map(|voter| self.vote.after(voter)).chain([self.vote.voters.clone()]);
        Voters::joint(sets, self.failover, id_in_view)
    }

    /// Whether a member with this vote could count a quorum that does not overlap those of this node's latest set.
    pub fn is_outdated(&self, theirs: &Vote) -> bool {
        let next = |vote: &Vote, ballot: &Option<Ballot>| Some(vote.voters.fingerprint_after(&ballot.as_ref()?.voter));
        let latest = next(&self.vote, &self.vote.accepted).unwrap_or(self.vote.voters.fingerprint());
        let knows = theirs.voters.fingerprint() == latest || next(theirs, &theirs.promised) == Some(latest);
        self.vote.number != 0 && theirs.rank() <= self.vote.rank() && !knows
    }

    /// Proposes, promises, accepts and installs, as far as the votes of the `others` allow.
    pub fn take_part(&mut self, me: Facts<'_>, others: &[Elector<'_>]) {
        // A leaving node keeps a set that has ended. New hosts may have founded the next one.
        if me.phase.leaves() && self.has_ended(me.voter, others) {
            return;
        }
        loop {
            let before = self.vote.clone();
            let mut all = others.to_vec();
            let at = all.partition_point(|other| other.voter.node_id <= me.voter.node_id);
            all.insert(at, Elector { voter: me.voter, phase: me.phase, present: true, vote: &before });
            self.step(me, &all);
            debug_assert!(self.vote.number > before.number || self.vote.promised >= before.promised);
            debug_assert!(self.vote.accepted <= self.vote.promised, "{:?}", self.vote);
            if self.vote == before {
                return;
            }
        }
    }

    fn step(&mut self, me: Facts<'_>, all: &[Elector<'_>]) {
        let agrees = |elector: &Elector<'_>| elector.vote.rank() == self.vote.rank();
        if self.vote.number == 0 {
            // The first set has no set before it, so it needs all of its voters.
            let is_there = |voter: &Voter| find(all, voter).is_some_and(|voter| voter.present && agrees(voter));
            if me.phase == Phase::Ready && self.vote.voters.contains(me.voter) && self.vote.voters.iter().all(is_there)
            {
                self.vote.number = 1;
            }
            return;
        }
        let votes = || all.iter().filter(|elector| agrees(elector)).map(|elector| elector.vote);
        let accepted = votes().filter_map(|vote| vote.accepted.as_ref()).max();
        let has_accepted = |elector: &Elector<'_>| agrees(elector) && elector.vote.accepted.as_ref() == accepted;
        if let Some(chosen) = accepted.filter(|ballot| self.decides(&ballot.voter, all, has_accepted)) {
            return self.install(&chosen.voter, me, all);
        }
        let ballot = match (votes().filter_map(|vote| vote.promised.as_ref()).max(), accepted) {
            // An accepted ballot may have been chosen, so every later ballot proposes the same change.
            (Some(highest), Some(accepted)) if highest.voter != accepted.voter => {
                Ballot { round: highest.round.saturating_add(1), ..accepted.clone() }
            }
            (Some(highest), _) => highest.clone(),
            (None, _) => match self.next_change(me, all) {
                Some(voter) => Ballot { round: 1, voter },
                None => return,
            },
        };
        let has_promised = |elector: &Elector<'_>| agrees(elector) && elector.vote.promised.as_ref() == Some(&ballot);
        // A member that has not promised yet would lose its lease for a moment.
        let mut staying = all.iter().filter(|elector| elector.present && !elector.phase.leaves());
        if self.vote.promised.as_ref() != Some(&ballot) {
            self.vote.changes.insert(ballot.voter.clone());
            self.vote.promised = Some(ballot);
            self.promised_ms = None;
        } else if staying.all(has_promised)
            && self.decides(&ballot.voter, all, has_promised)
            && self.has_data_for(&ballot.voter, me, all)
        {
            self.vote.accepted = Some(ballot);
        }
    }

    /// Moves on to the set that a ballot about `change` has chosen.
    fn install(&mut self, change: &Voter, me: Facts<'_>, all: &[Elector<'_>]) {
        let mut next = Vote::new(self.vote.number.saturating_add(1), self.vote.after(change));
        // The others began to remove this node while it was cut off, and have gone since. Only it can go on.
        let is_put_out = change == me.voter && !me.phase.leaves();
        if is_put_out && next.voters.iter().all(|voter| self.is_gone(all, voter)) {
            next = Vote::new(next.number.saturating_add(1), VoterSet::from_iter([change.clone()]));
        }
        self.vote = Vote { left: std::mem::take(&mut self.vote.left), ..next };
    }

    /// Whether this node has all writes that quorums of the old set confirmed. Call it after all members have promised.
    fn has_data_for(&mut self, change: &Voter, me: Facts<'_>, all: &[Elector<'_>]) -> bool {
        // If the ballot removes a voter, its slots have just moved, and their new owners are resending every key.
        let wait_ms = if self.vote.voters.contains(change) { PROPAGATION_MS } else { 0 };
        let since_ms = *self.promised_ms.get_or_insert(me.now_ms) + wait_ms;
        me.in_sync_ms.is_some_and(|at_ms| at_ms >= since_ms) && self.owners_have_all(me, all)
    }

    /// Whether the owners in the view have all confirmed writes. Without the lease they may have taken over a missing
    /// voter's slots without its data. A leaving node is exempt: it has given up its lease, and decides nothing alone.
    fn owners_have_all(&self, me: Facts<'_>, all: &[Elector<'_>]) -> bool {
        let is_whole = || !self.vote.voters.iter().any(|voter| self.is_dead(all, voter));
        (me.has_lease || me.phase.leaves() || is_whole()) && (me.slots_are_owned)()
    }

    /// Whether the nodes that match `pick` can decide a ballot: a quorum of both sets, or all voters that can still vote.
    fn decides(&self, change: &Voter, all: &[Elector<'_>], pick: impl Fn(&Elector<'_>) -> bool) -> bool {
        let picks = |voter: &Voter| find(all, voter).is_some_and(&pick);
        let id_in_view = |node_id: &str| named(all, node_id).filter(|it| it.present).map(|it| it.voter.id);
        let sets = self.joint([change].into_iter(), id_in_view);
        let is_in_either = |voter: &Voter| voter == change || self.vote.voters.contains(voter);
        if sets.is_quorum(|node_id| named(all, node_id).is_some_and(|it| pick(it) && is_in_either(it.voter))) {
            return true;
        }
        // Without a voter, each new host could add itself.
        let remains = |voter: &Voter| !self.is_gone(all, voter);
        let both = self.vote.voters.iter().chain([change]);
        self.vote.voters.iter().any(remains) && both.filter(|voter| remains(voter)).all(picks)
    }

    /// Whether a voter casts no more votes: this node has taken its last one into account, or it was replaced.
    fn is_gone(&self, all: &[Elector<'_>], voter: &Voter) -> bool {
        let last_vote = find(all, voter).and_then(Elector::last_vote);
        let is_read = last_vote.is_some_and(|last| last.rank() <= self.vote.rank());
        let is_replaced = named(all, &voter.node_id).is_some_and(|it| it.present && voter.is_replaced_by(it.voter.id));
        is_read || is_replaced || self.vote.left.contains(voter)
    }

    /// Whether a voter is out of the view, and may still vote.
    fn is_dead(&self, all: &[Elector<'_>], voter: &Voter) -> bool {
        find(all, voter).is_none_or(|it| !it.present) && !self.is_gone(all, voter)
    }

    /// The voter that this node proposes to add or remove. Dead voters go first, while a leaving node can still vote.
    fn next_change(&self, me: Facts<'_>, all: &[Elector<'_>]) -> Option<Voter> {
        let voters = &self.vote.voters;
        let first = |pick: &dyn Fn(&&Elector<'_>) -> bool| all.iter().filter(pick).map(|it| it.voter).min();
        // A voter with the joiner's name is gone or dead, so it goes first.
        let joiner = first(&|it| it.present && it.phase == Phase::Ready && !voters.contains(it.voter));
        let leaver = first(&|it| it.phase.leaves() && voters.contains(it.voter));
        let gone = voters.iter().find(|voter| self.is_gone(all, voter));

        let is_forgotten = me.knows_the_dead && voters.iter().any(|voter| find(all, voter).is_none());
        let must_go = self.can_shrink() || joiner.or(leaver).is_some() || is_forgotten;
        let dead = voters.iter().find(|voter| must_go && self.is_dead(all, voter));
        let change = gone.or(dead).or(joiner).or(leaver)?;
        // A ballot that cannot pass would only make the quorum harder to get.
        let can_pass =
            me.phase == Phase::Ready && me.in_sync_ms.is_some() && self.decides(change, all, |elector| elector.present);
        (can_pass && self.owners_have_all(me, all)).then(|| change.clone())
    }
}

fn find<'a, 'b>(all: &'a [Elector<'b>], voter: &Voter) -> Option<&'a Elector<'b>> {
    named(all, &voter.node_id).filter(|elector| elector.voter == voter)
}

fn named<'a, 'b>(all: &'a [Elector<'b>], node_id: &str) -> Option<&'a Elector<'b>> {
    all.get(all.partition_point(|it| it.voter.node_id.as_str() < node_id)).filter(|it| it.voter.node_id == node_id)
}

#[cfg(test)]
mod tests;
