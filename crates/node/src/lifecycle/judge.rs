//! The step that judges a host's copies after a restart or a meeting. It finds the [`Gap`], and acts on its verdict.

use kv_store::segment::position::WakeState;

use super::action::{Action, Loss};
use super::facts::{Report, Round, Successor};
use super::state::{Copies, Stage, State};
use super::{fork, join, resumption_of};
use crate::gap::{Gap, LEASES_APART_MS, Meanwhile, Verdict};

pub(super) fn step(state: &mut State, round: &Round<'_>) -> Vec<Action> {
    let before = state.copies;
    let Some(gap) = gap(before, round) else { return Vec::new() };
    let (copies, action) = match (gap.verdict(), before) {
        (Verdict::Wait, _) => (Copies::Loaded, None),
        (Verdict::Keep, _) => (Copies::Kept, (!round.has_parted || !round.is_any_ready()).then(|| resume(round))),
        (Verdict::Merge, _) => (Copies::Merging, (before == Copies::Loaded).then_some(Action::Merge)),
        // The end of the leave would cut the drop short.
        (Verdict::Drop, Copies::Followed | Copies::Isolated) if state.is_leaving() => (Copies::Isolated, None),
        (Verdict::Drop, _) if awaits_comparison(before, round) => (Copies::Isolated, None),
        (Verdict::Drop, _) => (Copies::Dropped, Some(Action::DropCopies(loss(before, round)))),
    };
    state.copies = copies;
    if before == Copies::Followed && state.stop().is_none() {
        state.stage = Stage::Judging;
    }
    let preparation = match before {
        Copies::Followed => Some(Action::Withdraw),
        Copies::Loaded if copies != Copies::Loaded => Some(Action::AgreeOnAge),
        _ => None,
    };
    preparation.into_iter().chain(action).collect()
}

/// Whether the host may soon reach a member with which it can compare its copies. It then keeps those that are equal.
fn awaits_comparison(copies: Copies, round: &Round<'_>) -> bool {
    let has_just_met = match copies {
        Copies::Followed => round.is_behind,
        Copies::Isolated => round.search.steady_rounds < join::SILENT_SEED_ROUNDS,
        _ => false,
    };
    has_just_met && round.may_compare() && round.to_compare_with().is_none()
}

/// `None`: nothing casts a doubt on the copies.
fn gap(copies: Copies, round: &Round<'_>) -> Option<Gap> {
    let meanwhile = match copies {
        Copies::Loaded if round.has_parted => Meanwhile::Covered,
        Copies::Loaded => return Some(gap_of_snapshot(round)),
        Copies::Merging => return Some(Gap { meanwhile: Meanwhile::WentBack, has_source: round.has_source() }),
        Copies::Kept if !round.has_parted && is_any_rival_ahead(round) => Meanwhile::WentOn,
        Copies::Followed if is_behind_earlier_release(round) => Meanwhile::WentOn,
        _ => round.is_behind.then_some(Meanwhile::WentOn)?,
    };
    // Only a member with the keys can show that the cluster went on.
    Some(Gap { meanwhile, has_source: true })
}

fn gap_of_snapshot(round: &Round<'_>) -> Gap {
    // Without its successor, the host would bring back the counters that this one has deleted.
    if round.saved.successor == Successor::Missing && round.search.steady_rounds < join::SILENT_SEED_ROUNDS {
        return Gap { meanwhile: Meanwhile::Unknown, has_source: true };
    }
    if let Some(resumer) = round.to_merge_into() {
        let has_source = resumer.wake != WakeState::Waiting && !awaits_meeting(round);
        return Gap { meanwhile: Meanwhile::WentBack, has_source };
    }
    let meanwhile = if round.others.iter().any(|other| other.is_running && other.sends_batches && !other.lacked_lease) {
        Meanwhile::WentOn
    } else if is_unclear(round) {
        Meanwhile::Unknown
    } else if round.resumer().is_some() || is_any_rival_ahead(round) {
        Meanwhile::WentOn
    } else if join::may_still_find_cluster(round) || awaits_meeting(round) {
        Meanwhile::Unknown
    } else {
        Meanwhile::Covered
    };
    Gap { meanwhile, has_source: true }
}

/// Whether a host that may have newer data is missing, silent, or about to write its snapshot.
fn is_unclear(round: &Round<'_>) -> bool {
    round.is_client
        || round.waits_for(Copies::Loaded).is_some()
        || round.others.iter().any(|other| other.is_ready() && !other.sends_batches || other.may_have_stopped())
        || round.newest().is_some_and(|newest| newest.phase.leaves())
}

/// Whether a member that has just appeared may still tell the age of the snapshot, or that it is one side of a failover.
fn awaits_meeting(round: &Round<'_>) -> bool {
    round.search.steady_rounds < join::SILENT_SEED_ROUNDS && round.others.iter().any(|other| other.is_stale)
}

fn is_any_rival_ahead(round: &Round<'_>) -> bool {
    round.rivals().any(|other| other.is_ahead_of(round.me.cluster_time))
}

/// A member of release 0.4.0 tells no horizon, so its cluster time stands in for one.
fn is_behind_earlier_release(round: &Round<'_>) -> bool {
    // The time of another cluster, or of an earlier run, says nothing about deletes that this host has missed.
    let has_gone_on = |other: &Report<'_>| {
        !other.has_standing
            && other.identity.is_same(round.me.identity)
            && !fork::precedes(other, &round.me, round.now)
            && other.is_ahead_of(round.me.cluster_time.saturating_add(LEASES_APART_MS))
    };
    !round.holds_lease && round.me.has_data() && round.others.iter().any(has_gone_on)
}

fn resume(round: &Round<'_>) -> Action {
    let times = round.rivals().map(|other| other.cluster_time);
    Action::Resume {
        adopted: resumption_of(round.rivals()),
        from: times.fold(round.me.cluster_time, u64::max),
        is_awaited: round.rivals().count() < round.others.len(),
    }
}

fn loss(copies: Copies, round: &Round<'_>) -> Loss {
    let is_behind = |resumer| fork::is_far_ahead(&round.me, resumer);
    match copies {
        Copies::Loaded if round.resumer().is_some_and(is_behind) => Loss::NewerSnapshot,
        Copies::Loaded | Copies::Kept => Loss::OlderSnapshot,
        _ => Loss::Isolation,
    }
}
