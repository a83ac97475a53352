//! Chooses the voter set that a node follows, and finds the voters that have left for good.
//!
//! web3 hears that web1 and web2 are leaving, and is then cut off. Both still vote, and add web4. If web3 took them for
//! gone, it and web4 would each have a quorum. So a phase proves nothing: only a voter's *last vote* does.

use std::collections::{BTreeSet, HashSet};

use super::{Election, Elector, find, named};
use crate::cluster::{Vote, Voter, VoterSet};

/// What a node knows about the voters of any set.
#[derive(Clone, Copy)]
struct Knowledge<'a> {
    /// `None`: this node does not vote.
    me: Option<&'a Voter>,
    others: &'a [Elector<'a>],
    /// See [`Vote::left`].
    left: &'a BTreeSet<Voter>,
}

impl Election {
    /// Adopts the highest-ranked set of the members in the view. If there is none, proposes the `founders`. `me` is
    /// `None` if this node does not vote.
    pub fn follow(&mut self, me: Option<&Voter>, others: &[Elector<'_>], founders: BTreeSet<Voter>) {
        self.note_leaves(me, others);
        let known = Knowledge { me, others, left: &self.vote.left };
        let mut next = match known.best_set(&self.vote) {
            Some(best) => Vote::new(best.number, best.voters.clone()),
            None => Vote::new(0, VoterSet::from_iter(founders)),
        };
        if next.rank() == self.vote.rank() {
            return;
        }
        // A voter that has left may have voted in an earlier set.
        if next.rank() > self.vote.rank() || known.has_ended(&self.vote) {
            next.left = self.vote.left.clone();
        }
        self.vote = next;
        self.note_leaves(me, others);
    }

    /// Like [`Self::follow`], for a node that is leaving. Founders do not wait for it, so it must not go back to a set in
    /// which it is a quorum.
    pub fn follow_while_leaving(&mut self, me: Option<&Voter>, others: &[Elector<'_>]) {
        self.note_leaves(me, others);
        let before = self.vote.clone();
        self.follow(me, others, BTreeSet::new());
        if self.vote.rank() < before.rank() {
            self.vote = before;
        }
    }

    /// Makes the vote the last one of `me`, which must neither vote nor vouch afterwards. A later call only adds the voters
    /// that have left meanwhile: a new host that meets only this node would wait for them for ever.
    pub fn cast_last_vote(&mut self, me: &Voter, others: &[Elector<'_>]) {
        self.vote.left.insert(me.clone());
        self.note_leaves(None, others);
        self.vote.left.insert(me.clone());
    }

    /// Whether this node's set, or one that follows from it, has no voter left.
    pub(super) fn has_ended(&self, me: &Voter, others: &[Elector<'_>]) -> bool {
        Knowledge { me: Some(me), others, left: &self.vote.left }.has_ended(&self.vote)
    }

    /// Brings [`Vote::left`] up to date.
    fn note_leaves(&mut self, me: Option<&Voter>, others: &[Elector<'_>]) {
        debug_assert!(others.is_sorted_by_key(|other| &other.voter.node_id));
        let own = &self.vote;
        let known = Knowledge { me, others, left: &own.left };
        let mut left = own.left.clone();
        for other in others {
            if other.last_vote().is_some_and(|last| known.adds_nothing(last, own)) {
                left.insert(other.voter.clone());
            }
            let is_ahead = other.vote.number != 0 && other.vote.rank() > own.rank();
            if other.present && !is_ahead {
                left.extend(other.vote.left.iter().filter(|voter| *voter != other.voter).cloned());
            }
        }
        left.retain(|voter| known.present().chain([own]).any(|vote| vote.counts(voter)));
        // A voter in the view counts until this node has its last vote.
        left.retain(|voter| !known.still_votes(voter));
        self.vote.left = left;
    }
}

impl<'a> Knowledge<'a> {
    /// The votes of the members in the view.
    fn present(self) -> impl Iterator<Item = &'a Vote> {
        self.others.iter().filter(|other| other.present).map(|other| other.vote)
    }

    /// The set to follow. `None`: all sets have ended.
    fn best_set(self, own: &'a Vote) -> Option<&'a Vote> {
        let is_bound = self.me.is_some() && !self.has_ended(own);
        // A member has forgotten its promises for an earlier set, so it must not vote there again.
        let goes_back = |vote: &Vote| vote.rank() < own.rank() && self.me.is_some_and(|me| vote.counts(me));
        // A client can outlive its cluster and meet a new one.
        let keeps_own = self.me.is_some() || self.present().next().is_none() && self.knows_a_voter(own);
        // Most members have the same vote.
        let mut met = HashSet::new();
        self.present()
            .filter(|vote| !(is_bound && goes_back(vote)))
            .chain(keeps_own.then_some(own))
            .filter(|vote| met.insert((vote.rank(), &vote.changes)) && !self.has_ended(vote))
            // A member may return with the set of a cluster that is long dead. That must not stop a running one.
            .max_by_key(|vote| (self.knows_a_voter(vote), vote.rank()))
    }

    fn knows_a_voter(self, set: &Vote) -> bool {
        set.voters.iter().any(|voter| self.now_named(voter).is_some())
    }

    /// The voter that has the node id of `voter` now.
    fn now_named(self, voter: &Voter) -> Option<&'a Voter> {
        let me = self.me.filter(|me| me.node_id == voter.node_id);
        me.or_else(|| named(self.others, &voter.node_id).map(|other| other.voter))
    }

    fn still_votes(self, voter: &Voter) -> bool {
        let votes = |other: &Elector<'_>| other.present && other.last_vote().is_none();
        self.me == Some(voter) || find(self.others, voter).is_some_and(votes)
    }

    fn last_vote(self, voter: &Voter) -> Option<&'a Vote> {
        find(self.others, voter)?.last_vote()
    }

    /// Whether a node with the vote `own` can decide without reading the `last` vote of a voter.
    fn adds_nothing(self, last: &Vote, own: &Vote) -> bool {
        let is_blank = last.rank() == own.rank() && last.accepted.is_none();
        last.rank() < own.rank() || is_blank || self.has_ended(last)
    }

    /// Whether no node can vote any more, in this set or in one that follows from it.
    fn has_ended(self, set: &Vote) -> bool {
        if set.number == 0 {
            return true;
        }
        let last_votes = || set.candidates().filter_map(|voter| self.last_vote(voter));
        let later = last_votes().filter(|last| last.rank() > set.rank());
        if let Some(latest) = later.max_by_key(|last| last.rank()) {
            return self.has_ended(latest);
        }
        let of_this_set = last_votes().filter(|last| last.rank() == set.rank());
        let accepted = of_this_set.filter_map(|last| Some(&last.accepted.as_ref()?.voter));
        // A ballot may have added a node that goes on out of sight. One in the view would show its set.
        let may_go_on = |voter: &Voter| !self.is_succeeded(voter) && !self.still_votes(voter);
        set.voters.iter().all(|voter| self.is_succeeded(voter)) && !set.changes.iter().chain(accepted).any(may_go_on)
    }

    /// Whether a voter has left, or has a namesake at any address. If that holds for all voters, every host has started
    /// again. They then found a cluster, as they do if none of them has heard of the old set.
    fn is_succeeded(self, voter: &Voter) -> bool {
        let has_namesake = self.now_named(voter).is_some_and(|now| now != voter);
        has_namesake || self.left.contains(voter) || self.last_vote(voter).is_some()
    }
}
