//! The step that judges a host's copies after a restart or a meeting. It finds the [`Gap`], and acts on its verdict.

use kv_store::segment::position::WakeState;

use super::action::{Action, Loss};
use super::facts::{Report, Round, Successor};
use super::state::{Copies, Stage, State};
use super::{fork, join, resumption_of};
use crate::gap::{Gap, LEASES_APART_MS, Meanwhile, Verdict};

pub(super) fn step(state: &mut State, round: &Round<'_>) -> Vec<Action> {
    let before = state.copies;
    let Some(gap) = round.gap(before) else { return Vec::new() };
    let (copies, action) = match (gap.verdict(), before) {
        (Verdict::Wait, _) => (Copies::Loaded, None),
        (Verdict::Keep, _) => (Copies::Kept, (!round.has_parted || !round.is_any_ready()).then(|| round.resume())),
        (Verdict::Merge, _) => (Copies::Merging, (before == Copies::Loaded).then_some(Action::Merge)),
        // The end of the leave would cut the drop short.
        (Verdict::Drop, Copies::Followed | Copies::Isolated) if state.is_leaving() => {
            (Copies::Isolated, Some(Action::Release))
        }
        (Verdict::Drop, _) if round.awaits_comparison(before) => (Copies::Isolated, None),
        (Verdict::Drop, _) => (Copies::Dropped, Some(Action::DropCopies(round.loss(before)))),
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

impl Round<'_> {
    /// Whether the host may soon reach a member with which it can compare its copies. It then keeps the equal ones.
    fn awaits_comparison(&self, copies: Copies) -> bool {
        let has_just_met = match copies {
            Copies::Followed => self.is_behind,
            Copies::Isolated => self.search.steady_rounds < join::SILENT_SEED_ROUNDS,
            _ => false,
        };
        has_just_met && self.may_compare() && self.to_compare_with().is_none()
    }

    /// `None`: nothing casts a doubt on the copies.
    fn gap(&self, copies: Copies) -> Option<Gap> {
        let meanwhile = match copies {
            Copies::Loaded if self.has_parted => Meanwhile::Covered,
            Copies::Loaded => return Some(self.gap_of_snapshot()),
            Copies::Merging => return Some(Gap { meanwhile: Meanwhile::WentBack, has_source: self.has_source() }),
            Copies::Kept if !self.has_parted && self.is_any_rival_ahead() => Meanwhile::WentOn,
            Copies::Followed if self.is_behind_earlier_release() => Meanwhile::WentOn,
            _ => self.is_behind.then_some(Meanwhile::WentOn)?,
        };
        // Only a member with the keys can show that the cluster went on.
        Some(Gap { meanwhile, has_source: true })
    }

    fn gap_of_snapshot(&self) -> Gap {
        // Without its successor, the host would bring back the counters that this one has deleted.
        if self.saved.successor == Successor::Missing && self.search.steady_rounds < join::SILENT_SEED_ROUNDS {
            return Gap { meanwhile: Meanwhile::Unknown, has_source: true };
        }
        if let Some(resumer) = self.to_merge_into() {
            let has_source = resumer.wake != WakeState::Waiting && !self.awaits_meeting();
            return Gap { meanwhile: Meanwhile::WentBack, has_source };
        }
        let meanwhile =
            if self.others.iter().any(|other| other.is_running && other.sends_batches && !other.lacked_lease) {
                Meanwhile::WentOn
            } else if self.is_unclear() {
                Meanwhile::Unknown
            } else if self.resumer().is_some() || self.is_any_rival_ahead() {
                Meanwhile::WentOn
            } else if self.may_still_find_cluster() || self.awaits_meeting() {
                Meanwhile::Unknown
            } else {
                Meanwhile::Covered
            };
        Gap { meanwhile, has_source: true }
    }

    /// Whether a host that may have newer data is missing, silent, or about to write its snapshot.
    fn is_unclear(&self) -> bool {
        self.is_client
            || self.waits_for(Copies::Loaded).is_some()
            || self.others.iter().any(|other| other.is_ready() && !other.sends_batches || other.may_have_stopped())
            || self.newest().is_some_and(|newest| newest.phase.leaves())
    }

    /// Whether a member that has just appeared may still tell the age of the snapshot, or that it is one side of a
    /// failover.
    fn awaits_meeting(&self) -> bool {
        self.search.steady_rounds < join::SILENT_SEED_ROUNDS && self.others.iter().any(|other| other.is_stale)
    }

    fn is_any_rival_ahead(&self) -> bool {
        self.rivals().any(|other| other.is_ahead_of(self.me.cluster_time))
    }

    /// A member of release 0.4.0 tells no horizon, so its cluster time stands in for one.
    fn is_behind_earlier_release(&self) -> bool {
        // The time of another cluster, or of an earlier run, says nothing about deletes that this host has missed.
        let has_gone_on = |other: &Report<'_>| {
            !other.has_standing
                && other.identity.is_same(self.me.identity)
                && !fork::precedes(other, &self.me, self.now)
                && other.is_ahead_of(self.me.cluster_time.saturating_add(LEASES_APART_MS))
        };
        !self.holds_lease && self.me.has_data() && self.others.iter().any(has_gone_on)
    }

    fn resume(&self) -> Action {
        let times = self.rivals().map(|other| other.cluster_time);
        Action::Resume {
            adopted: resumption_of(self.rivals()),
            from: times.fold(self.me.cluster_time, u64::max),
            is_awaited: self.rivals().count() < self.others.len(),
        }
    }

    fn loss(&self, copies: Copies) -> Loss {
        let is_behind = |resumer| fork::is_far_ahead(&self.me, resumer);
        match copies {
            Copies::Loaded if self.resumer().is_some_and(is_behind) => Loss::NewerSnapshot,
            Copies::Loaded | Copies::Kept => Loss::OlderSnapshot,
            _ => Loss::Isolation,
        }
    }
}
