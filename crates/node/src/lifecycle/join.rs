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
        Stage::Ejected if may_claim(state.copies, round) => state.stage = Stage::Serving,
        _ => {}
    }
    None
}

/// The step of a node that owns nothing yet.
fn approach(state: &mut State, round: &Round<'_>) -> Option<Action> {
    let copies = state.copies;
    let before = std::mem::replace(&mut state.stage, stage_outside(copies, round));
    if !round.search.has_joined && needs_no_seed(copies, round) {
        return Some(Action::StartAlone);
    }
    if state.stage == Stage::Waiting(WaitsFor::Quorum) && has_outlived_voters(copies, round) {
        return Some(Action::ForgetVoters);
    }
    if state.stage != before || !may_claim(copies, round) {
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

/// The first thing that stands between a node and its slots.
fn stage_outside(copies: Copies, round: &Round<'_>) -> Stage {
    if let Some(hosts) = round.waits_for(copies) {
        Stage::Waiting(hosts)
    } else if !round.search.has_joined {
        Stage::Searching
    } else if !is_let_in(copies, round) {
        Stage::Waiting(WaitsFor::Quorum)
    } else if copies.are_in_doubt() {
        Stage::Judging
    } else if round.is_any_ready() {
        Stage::CatchingUp
    } else {
        Stage::Founding
    }
}

fn may_claim(copies: Copies, round: &Round<'_>) -> bool {
    let has_its_turn = match stage_outside(copies, round) {
        Stage::CatchingUp => copies != Copies::Merging || merges_first(round),
        Stage::Founding => may_found(copies, round),
        _ => false,
    };
    has_its_turn
        && !round.is_refused
        && !round.is_accused
        && !round.lacks_keys
        && round.search.steady_rounds >= rounds_to_wait(copies, round)
}

/// A new member does not join the smaller side of a partition. Nor does it go on from a part of the keys while the
/// voters that have them all are missing. But it succeeds the last owner of that side, whose counts would be lost.
fn is_let_in(copies: Copies, round: &Round<'_>) -> bool {
    if round.is_client {
        return true;
    }
    if !round.is_any_ready() {
        // Only the missing hosts can tell whether the counters of its remnants have ended.
        let lacks_sources = copies == Copies::Dropped && round.is_cut_off;
        let has_owner = round.others.iter().any(|other| other.has_slots);
        return !round.has_set || !lacks_sources && (round.is_any_voter_here() || has_owner);
    }
    // The others may be waiting for a former member to claim its slots again.
    let was_member = copies.wake() == WakeState::Awake && round.saved.leased_at != Stamp::NONE;
    let has_quorum = |other: &Report<'_>| other.is_ready() && !other.is_in_minority;
    was_member || round.me.is_voter || round.others.iter().any(has_quorum)
}

/// A host without data leaves the founding to those with snapshots.
fn may_found(copies: Copies, round: &Round<'_>) -> bool {
    match copies {
        Copies::Merging => false,
        // It would find no member with the counters of its kept shares, and take them for deleted.
        Copies::Dropped if round.is_client => false,
        Copies::Kept => true,
        Copies::Followed if round.me.has_data() => true,
        _ => !round.has_any_snapshot(),
    }
}

/// Of two diverged writes over one copy the first wins, so the newest snapshot is merged first.
fn merges_first(round: &Round<'_>) -> bool {
    let may_merge = |other: &&Report<'_>| matches!(other.wake, WakeState::Waiting | WakeState::Merging);
    round.others.iter().filter(may_merge).all(|other| other.cluster_time <= round.me.cluster_time)
}

fn needs_no_seed(copies: Copies, round: &Round<'_>) -> bool {
    match copies {
        Copies::Kept => round.saved.voters.contains(round.me.node_id),
        _ => was_last(copies, round),
    }
}

/// Whether all other voters had left before the previous node of this segment ended. Then no other host has gone on.
fn was_last(copies: Copies, round: &Round<'_>) -> bool {
    let is_member = copies == Copies::Followed && !round.is_client;
    is_member && round.saved.voters.iter().eq([round.me.node_id])
}

/// A snapshot from before the founding says nothing about the other hosts.
fn resumes(copies: Copies, round: &Round<'_>) -> bool {
    copies == Copies::Kept && round.me.has_data()
}

/// Whether the voter set comes from a host that has stopped since, and a quorum is back with its snapshots.
fn has_outlived_voters(copies: Copies, round: &Round<'_>) -> bool {
    // A ready voter needs no vote of a host that it has seen restart, so it may go on behind a cut.
    let may_any_go_on = round.is_any_ready() || round.has_lost_ready_voter && !round.has_failover;
    resumes(copies, round) && !may_any_go_on && round.missing_voters().is_none()
}

/// Whether gossip may still bring a running cluster into the view.
pub(super) fn may_still_find_cluster(round: &Round<'_>) -> bool {
    let may_be_unseen = round.others.is_empty() || round.search.is_greeted;
    let has_looked = round.search.steady_rounds >= rounds_to_look(round.search);
    may_be_unseen && !has_looked && !round.is_any_ready()
}

/// The gossip rounds for which the members must have stayed the same.
fn rounds_to_wait(copies: Copies, round: &Round<'_>) -> u64 {
    if round.is_client || round.is_any_ready() {
        return STEADY_ROUNDS;
    }
    let has_record = resumes(copies, round) || was_last(copies, round);
    let knows_the_others = has_record || round.has_set || round.has_failover;
    match round.search.seeds_heard {
        _ if knows_the_others => rounds_to_look(round.search),
        SeedsHeard::Few => FEW_SEEDS_ROUNDS,
        SeedsHeard::Half => UNSEEN_CLUSTER_ROUNDS,
        SeedsHeard::Most if round.search.has_name && round.others.is_empty() => UNSEEN_CLUSTER_ROUNDS,
        SeedsHeard::Most => rounds_to_look(round.search),
    }
}

/// The gossip rounds in which hosts that can reach each other meet.
fn rounds_to_look(search: Search) -> u64 {
    if search.is_seed_silent || search.is_greeted {
        SILENT_SEED_ROUNDS
    } else if search.seeds_are_me {
        2 * STEADY_ROUNDS
    } else {
        STEADY_ROUNDS
    }
}
