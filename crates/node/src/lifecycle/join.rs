//! The steps that take a node into its cluster, and that eject it.

use kv_net::cluster::SeedsHeard;
use kv_store::record::Stamp;
use kv_store::segment::position::WakeState;

use super::action::Action;
use super::facts::{Claims, Report, Round, Search};
use super::state::{Copies, Stage, State, WaitsFor};

/// Gossip rounds for which the members must have stayed the same before a node claims slots. A founder waits longer.
const STEADY_ROUNDS: u64 = 2;
/// The same if a seed is silent, and may be founding a cluster too.
pub const SILENT_SEED_ROUNDS: u64 = 10;
/// A cluster may exist: the name in `ephpm_kv.join` has only this host, or half of the seeds are silent.
const UNSEEN_CLUSTER_ROUNDS: u64 = 50;
/// The silent seeds are a quorum of all seeds. Behind a partition, they would found a cluster without this wait.
const FEW_SEEDS_ROUNDS: u64 = 100;

/// How long a new member waits for slots and owners before it serves, in milliseconds.
const MOVES_TIMEOUT_MS: u64 = 2_000;
/// How long it waits to become a voter, in milliseconds. A dead voter is removed only after the takeover of its slots.
const VOTE_TIMEOUT_MS: u64 = 5_000;

pub(super) fn step(state: &mut State, round: &Round<'_>) -> Option<Action> {
    match &state.stage {
        stage if stage.is_outside() => return approach(state, round),
        Stage::Claiming | Stage::Serving if round.is_accused => state.stage = Stage::Ejected,
        Stage::Ejected if round.may_claim(state.copies) => state.stage = Stage::Serving,
        _ => {}
    }
    None
}

/// The step of a node that owns nothing yet.
fn approach(state: &mut State, round: &Round<'_>) -> Option<Action> {
    let copies = state.copies;
    let before = std::mem::replace(&mut state.stage, round.stage_outside(copies));
    if !round.search.has_joined && round.needs_no_seed(copies) {
        return Some(Action::StartAlone);
    }
    if state.stage == Stage::Waiting(WaitsFor::Quorum) && round.has_outlived_voters(copies) {
        return Some(Action::ForgetVoters);
    }
    if state.stage != before || !round.may_claim(copies) {
        return None;
    }
    if matches!(copies, Copies::Dropped | Copies::Merging) {
        return Some(Action::CheckCopies);
    }
    after_check(state);
    (copies == Copies::Kept && before == Stage::Founding).then_some(Action::SkipTerms)
}

/// The copies count, so the node begins to claim.
pub(super) fn after_check(state: &mut State) {
    state.copies = Copies::Followed;
    // The node may have been told to stop during the check.
    if state.stage.is_outside() {
        state.stage = Stage::Claiming;
    }
}

/// A node serves when calls get through, and the cluster survives the death of a host. A member that hangs does not
/// hold this up for long.
pub(super) fn after_claims(state: &mut State, claims: Claims) {
    let is_late = claims.elapsed_ms >= MOVES_TIMEOUT_MS;
    let has_slots = claims.are_in_place || is_late;
    let has_vote = claims.has_its_vote || claims.elapsed_ms >= VOTE_TIMEOUT_MS;
    let is_authority = claims.holds_lease && has_vote;
    let is_stranded = !claims.has_quorum && (claims.has_set || is_late);
    if state.stage == Stage::Claiming && has_slots && (is_authority || is_stranded) {
        state.stage = Stage::Serving;
    }
}

impl Round<'_> {
    /// The first thing that stands between a node and its slots.
    fn stage_outside(&self, copies: Copies) -> Stage {
        if let Some(hosts) = self.waits_for(copies) {
            Stage::Waiting(hosts)
        } else if !self.search.has_joined {
            Stage::Searching
        } else if !self.is_let_in(copies) {
            Stage::Waiting(WaitsFor::Quorum)
        } else if copies.are_in_doubt() {
            Stage::Judging
        } else if self.is_any_ready() {
            Stage::CatchingUp
        } else {
            Stage::Founding
        }
    }

    fn may_claim(&self, copies: Copies) -> bool {
        let has_its_turn = match self.stage_outside(copies) {
            Stage::CatchingUp => copies != Copies::Merging || self.merges_first(),
            Stage::Founding => self.may_found(copies),
            _ => false,
        };
        has_its_turn
            && !self.is_refused
            && !self.is_accused
            && !self.lacks_keys
            && self.search.steady_rounds >= self.rounds_to_wait(copies)
    }

    /// A new member does not join the smaller side of a partition. Nor does it go on from a part of the keys while the
    /// voters that have them all are missing. But it succeeds the last owner of that side, whose counts would be lost.
    fn is_let_in(&self, copies: Copies) -> bool {
        if self.is_client {
            return true;
        }
        if !self.is_any_ready() {
            // Only the missing hosts can tell whether the counters of its remnants have ended.
            let lacks_sources = copies == Copies::Dropped && self.is_cut_off;
            let has_owner = self.others.iter().any(|other| other.has_slots);
            return !self.has_set || !lacks_sources && (self.is_any_voter_here() || has_owner);
        }
        // The others may be waiting for a former member to claim its slots again.
        let was_member = copies.wake() == WakeState::Awake && self.saved.leased_at != Stamp::NONE;
        let has_quorum = |other: &Report<'_>| other.is_ready() && !other.is_in_minority;
        was_member || self.me.is_voter || self.others.iter().any(has_quorum)
    }

    /// A host without data leaves the founding to those with snapshots.
    fn may_found(&self, copies: Copies) -> bool {
        match copies {
            Copies::Merging => false,
            // It would find no member with the counters of its kept shares, and take them for deleted.
            Copies::Dropped if self.is_client => false,
            Copies::Kept => true,
            Copies::Followed if self.me.has_data() => true,
            _ => !self.has_any_snapshot(),
        }
    }

    /// Of two diverged writes over one copy the first wins, so the newest snapshot is merged first.
    fn merges_first(&self) -> bool {
        let may_merge = |other: &&Report<'_>| matches!(other.wake, WakeState::Waiting | WakeState::Merging);
        self.others.iter().filter(may_merge).all(|other| other.cluster_time <= self.me.cluster_time)
    }

    fn needs_no_seed(&self, copies: Copies) -> bool {
        match copies {
            Copies::Kept => self.saved.voters.contains(self.me.node_id),
            _ => self.was_last(copies),
        }
    }

    /// Whether all other voters had left before the previous node of this segment ended. Then no other host has gone
    /// on.
    fn was_last(&self, copies: Copies) -> bool {
        let is_member = copies == Copies::Followed && !self.is_client;
        is_member && self.saved.voters.iter().eq([self.me.node_id])
    }

    /// A snapshot from before the founding says nothing about the other hosts.
    fn resumes(&self, copies: Copies) -> bool {
        copies == Copies::Kept && self.me.has_data()
    }

    /// Whether the voter set comes from a host that has stopped since, and a quorum is back with its snapshots.
    fn has_outlived_voters(&self, copies: Copies) -> bool {
        // A ready voter needs no vote of a host that it has seen restart, so it may go on behind a cut.
        let may_any_go_on = self.is_any_ready() || self.has_lost_ready_voter && !self.has_failover;
        self.resumes(copies) && !may_any_go_on && self.missing_voters().is_none()
    }

    /// Whether gossip may still bring a running cluster into the view.
    pub(super) fn may_still_find_cluster(&self) -> bool {
        let may_be_unseen = self.others.is_empty() || self.search.is_greeted;
        let has_looked = self.search.steady_rounds >= self.search.rounds_to_look();
        may_be_unseen && !has_looked && !self.is_any_ready()
    }

    /// The gossip rounds for which the members must have stayed the same.
    fn rounds_to_wait(&self, copies: Copies) -> u64 {
        if self.is_client || self.is_any_ready() {
            return STEADY_ROUNDS;
        }
        let has_record = self.resumes(copies) || self.was_last(copies);
        let knows_the_others = has_record || self.has_set || self.has_failover;
        match self.search.seeds_heard {
            _ if knows_the_others => self.search.rounds_to_look(),
            SeedsHeard::Few => FEW_SEEDS_ROUNDS,
            SeedsHeard::Half => UNSEEN_CLUSTER_ROUNDS,
            SeedsHeard::Most if self.search.has_name && self.others.is_empty() => UNSEEN_CLUSTER_ROUNDS,
            SeedsHeard::Most => self.search.rounds_to_look(),
        }
    }
}

impl Search {
    /// The gossip rounds in which hosts that can reach each other meet.
    fn rounds_to_look(self) -> u64 {
        if self.is_seed_silent || self.is_greeted {
            SILENT_SEED_ROUNDS
        } else if self.seeds_are_me {
            2 * STEADY_ROUNDS
        } else {
            STEADY_ROUNDS
        }
    }
}
