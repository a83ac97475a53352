//! The steps of a graceful leave: a node delivers its slots and shares, and votes until the others can do without it.

use std::time::Duration;

use kv_net::cluster::Phase;

use super::action::Action;
use super::facts::{Exit, Leave};
use super::state::{Stage, State, Stop, StopStep};

/// How long a node that has handed everything over waits for the last answers, in milliseconds.
const LAST_ACKS_MS: u64 = 200;
/// How long a node stays for a member that is taking its keys. Kubernetes kills a pod after 30 s.
const HANDOVER_MAX_MS: u64 = 25_000;
/// How long the last member waits for news of a host that needs its keys.
const SUCCESSOR_NEWS_MS: u64 = 1_000;
/// Hosts whose stops begin within this time stop together.
const JOINT_STOP_MS: u64 = 500;

pub(super) fn step(state: &mut State, leave: &Leave) -> Vec<Action> {
    let before = state.stop();
    let stop = before.map_or_else(|| begin(state, leave), |stop| go_on(stop, leave));
    state.stage = Stage::Stopping(stop);
    let is_new_step = before.is_none_or(|before| before.step != stop.step);
    match stop.step {
        StopStep::Announced if is_new_step => vec![Action::AnnounceStop],
        StopStep::HandingOver if is_new_step => vec![Action::BeginLeave],
        StopStep::HandingOver | StopStep::Voting if !is_new_step && may_stay(stop, leave) => vec![Action::Stay],
        StopStep::Closing if is_new_step && loses_only_copy(stop, leave) => vec![Action::ReportLoss, Action::EndCalls],
        StopStep::Closing if is_new_step => vec![Action::EndCalls],
        StopStep::Ended if !stop.keeps_vote && !leave.is_client => vec![Action::CastLastVote],
        _ => Vec::new(),
    }
}

/// A leave takes only milliseconds. So one host would be the last in every stop, and the cluster could not start without
/// its snapshot. Therefore a host first waits a moment for the others to stop too.
fn begin(state: &State, leave: &Leave) -> Stop {
    let was_ready = state.phase() == Phase::Ready && !leave.is_client;
    let waits_for_others = was_ready && leave.has_snapshots && leave.exit == Exit::Stop;
    Stop {
        step: if waits_for_others { StopStep::Settling } else { StopStep::HandingOver },
        was_ready,
        has_lost_quorum: false,
        // With a quorum the others remove this voter. The next node may have settings for another cluster.
        keeps_vote: leave.exit == Exit::Replacement && !leave.has_quorum,
        is_acknowledged: false,
    }
}

fn go_on(mut stop: Stop, leave: &Leave) -> Stop {
    if matches!(stop.step, StopStep::HandingOver | StopStep::Closing) {
        stop.has_lost_quorum |= !leave.has_quorum;
        stop.keeps_vote &= !leave.has_quorum;
    }
    let may_wait_for_others = leave.elapsed_ms < JOINT_STOP_MS.min(leave.timeout_ms / 4);
    let has_time = !leave.time_left.is_zero() || may_stay(stop, leave);
    stop.step = match stop.step {
        // After an earlier leave, large values get their new replicas only while those are ready.
        StopStep::Settling if leave.are_slots_moving && may_wait_for_others => stop.step,
        StopStep::Settling => StopStep::Announced,
        StopStep::Announced if leave.any_stays && may_wait_for_others => stop.step,
        StopStep::Announced => StopStep::HandingOver,
        StopStep::HandingOver if has_more_to_hand_over(stop, leave) && has_time => stop.step,
        StopStep::HandingOver => StopStep::Closing,
        StopStep::Closing => return close(stop, leave),
        StopStep::Voting if is_vote_needed(leave) && has_time => stop.step,
        StopStep::Voting | StopStep::Ended => StopStep::Ended,
    };
    stop
}

fn has_more_to_hand_over(stop: Stop, leave: &Leave) -> bool {
    !has_handed_over(stop, leave) && !is_last(stop, leave)
}

fn loses_only_copy(stop: Stop, leave: &Leave) -> bool {
    let is_joiner_late = leave.successors.is_any_joining && !leave.successors.is_any_ready;
    is_joiner_late && has_only_copy(leave) && has_more_to_hand_over(stop, leave)
}

fn has_handed_over(stop: Stop, leave: &Leave) -> bool {
    if leave.has_slots || leave.has_open_calls || !leave.has_delivered {
        return false;
    }
    if leave.is_voter && !leave.is_seen_leaving {
        return false;
    }
    // The snapshot must not name hosts as staying that are about to leave.
    let all_are_about_to_leave = leave.successors.is_any_ready && !leave.any_stays;
    !stop.was_ready || leave.others_own_all && !all_are_about_to_leave
}

fn is_last(stop: Stop, leave: &Leave) -> bool {
    // A pod may have just started, or a waiting host may have just dropped its snapshot for this host's keys.
    let may_be_replaced = has_only_copy(leave) && leave.has_name || leave.is_awaited;
    if may_be_replaced && leave.in_step_ms < SUCCESSOR_NEWS_MS {
        return false;
    }
    leave.is_seen_leaving && !leave.successors.are_expected(stop.has_lost_quorum)
}

fn has_only_copy(leave: &Leave) -> bool {
    leave.has_keys && !leave.has_snapshots
}

/// The last replies are still in flight, and a thread that was paused during a call may count only now.
fn close(stop: Stop, leave: &Leave) -> Stop {
    // Only a closing node waits for a busy shard, because its deadline no longer moves.
    let has_delivered = leave.has_delivered && !leave.has_stuck_changes;
    let is_delivered = has_delivered || !leave.successors.are_expected(stop.has_lost_quorum);
    if is_delivered && leave.is_acknowledged {
        return Stop { step: StopStep::Voting, is_acknowledged: true, ..stop };
    }
    let may_give_up = is_delivered || leave.time_left.is_zero();
    if may_give_up && leave.in_step_ms >= LAST_ACKS_MS {
        return Stop { step: StopStep::Voting, ..stop };
    }
    stop
}

fn is_vote_needed(leave: &Leave) -> bool {
    let gives_quorum = leave.is_voter && leave.has_quorum && !leave.quorum_stays;
    // The successors include a joining member: a member that leaves later needs its lease until the joining one has
    // taken its slots.
    gives_quorum && leave.successors.are_here()
}

/// Whether the deadline moves. The time in which a member is taking this node's place does not count.
fn may_stay(stop: Stop, leave: &Leave) -> bool {
    let is_early = leave.timeout_ms != 0 && leave.elapsed_ms + leave.timeout_ms < HANDOVER_MAX_MS;
    is_early && is_being_replaced(stop, leave)
}

fn is_being_replaced(stop: Stop, leave: &Leave) -> bool {
    // A closed node hands no slot over, and a member that waits with its snapshot lets no takeover finish.
    let blocks_slots = stop.step >= StopStep::Closing && leave.has_slots;
    // The takeover would need this node's copies for its quorum.
    let blocks_takeover = leave.is_behind && !leave.quorum_stays;
    if blocks_slots || blocks_takeover || leave.is_awaited || leave.is_client {
        return false;
    }
    let has_keys_for_joiner = leave.successors.is_any_joining && leave.has_slots;
    leave.successors.is_any_connected && (leave.has_quorum || has_keys_for_joiner)
}

/// The decisions within [`Action::EndCalls`] and after the last step. They change no state, and each needs fresh facts.
impl Leave {
    /// Whether the others must hear that the last writes of some slots end with this node. When all hosts stop, the
    /// last ones have no successor, and bring their keys back themselves.
    pub fn abandons_slots(&self) -> bool {
        self.would_abandon_slots && (self.successors.is_any_ready || !self.keeps_keys())
    }

    /// Whether the node waits for calls in progress. `is_any_asking`: whether a PHP thread is calling an owner itself.
    pub fn awaits_calls(&self, is_any_asking: impl FnOnce() -> bool) -> bool {
        self.has_running_calls || self.has_time_to_spare() && is_any_asking()
    }

    /// Whether the node waits for the fate of calls that have timed out.
    pub fn awaits_results(&self, state: &State) -> bool {
        let has_lost_quorum = !self.has_quorum || state.stop().is_some_and(|stop| stop.has_lost_quorum);
        self.has_unresolved_calls && self.has_time_to_spare() && self.successors.are_expected(has_lost_quorum)
    }

    /// Whether the host's snapshot will bring back shares or writes that no owner has.
    pub fn returns_with_writes(&self) -> bool {
        self.has_snapshots && !self.has_delivered
    }

    /// Whether the node gives its last slots up by gossip. Otherwise the others would call it until it ends, and no
    /// host could resolve their last calls.
    pub fn must_release_slots(&self, state: &State) -> bool {
        self.holds_slots && state.phase() != Phase::Gone
    }

    /// Whether the node goes on gossiping after its goodbye. The last member could otherwise wait for its vote for ever.
    pub fn repeats_last_vote(&self) -> bool {
        self.is_last_vote_unheard && !self.time_left.is_zero()
    }

    /// Whether the degraded writes that the host still has end with it.
    pub fn loses_pending_writes(&self) -> bool {
        self.is_alone && !self.keeps_keys()
    }

    /// Whether the host's next node gets its keys.
    fn keeps_keys(&self) -> bool {
        self.has_snapshots || self.exit == Exit::Replacement
    }

    /// The last steps of the leave need some time too.
    fn has_time_to_spare(&self) -> bool {
        self.time_left > Duration::from_millis(LAST_ACKS_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::{Copies, Successors};

    const NONE: Successors =
        Successors { is_any_ready: false, is_any_joining: false, is_any_away: false, is_any_connected: false };
    const READY: Successors = Successors { is_any_ready: true, ..NONE };
    const CLOSING: Stop = Stop {
        step: StopStep::Closing,
        was_ready: true,
        has_lost_quorum: false,
        keeps_vote: false,
        is_acknowledged: false,
    };

    fn stopping(stop: Stop) -> State {
        State { stage: Stage::Stopping(stop), copies: Copies::Followed }
    }

    fn with_ms_left(left_ms: u64) -> Leave {
        Leave { time_left: Duration::from_millis(left_ms), has_quorum: true, ..Leave::default() }
    }

    fn step_from(stop: Stop, leave: Leave) -> (StopStep, Vec<Action>) {
        let mut state = stopping(stop);
        let actions = step(&mut state, &leave);
        (state.stop().unwrap().step, actions)
    }

    #[test]
    fn the_last_hosts_abandon_no_slots_if_they_keep_their_keys() {
        let last = Leave { would_abandon_slots: true, ..Leave::default() };
        assert!(last.abandons_slots());
        assert!(!Leave { has_snapshots: true, ..last }.abandons_slots());
        assert!(!Leave { exit: Exit::Replacement, ..last }.abandons_slots());
        assert!(Leave { has_snapshots: true, successors: READY, ..last }.abandons_slots());
        assert!(!Leave { successors: READY, ..Leave::default() }.abandons_slots());
    }

    #[test]
    fn only_the_calls_of_the_router_may_use_the_time_of_the_last_steps() {
        assert!(Leave { has_running_calls: true, ..with_ms_left(0) }.awaits_calls(|| false));
        assert!(with_ms_left(LAST_ACKS_MS + 1).awaits_calls(|| true));
        assert!(!with_ms_left(LAST_ACKS_MS + 1).awaits_calls(|| false));
        assert!(!with_ms_left(LAST_ACKS_MS).awaits_calls(|| true));
    }

    #[test]
    fn results_are_awaited_while_there_is_time_and_a_host_may_know_them() {
        let closing = stopping(CLOSING);
        let unresolved = Leave { has_unresolved_calls: true, successors: READY, ..with_ms_left(1_000) };
        assert!(unresolved.awaits_results(&closing));
        assert!(!Leave { has_unresolved_calls: false, ..unresolved }.awaits_results(&closing));
        assert!(!Leave { time_left: Duration::from_millis(LAST_ACKS_MS), ..unresolved }.awaits_results(&closing));

        let voter_is_away = Leave { successors: Successors { is_any_away: true, ..NONE }, ..unresolved };
        assert!(!voter_is_away.awaits_results(&closing));
        assert!(Leave { has_quorum: false, ..voter_is_away }.awaits_results(&closing));
        assert!(voter_is_away.awaits_results(&stopping(Stop { has_lost_quorum: true, ..CLOSING })));
    }

    #[test]
    fn undelivered_writes_return_with_a_snapshot_and_are_lost_with_the_last_host() {
        let saved = Leave { has_snapshots: true, is_alone: true, ..Leave::default() };
        assert!(saved.returns_with_writes());
        assert!(!saved.loses_pending_writes());
        assert!(!Leave { has_delivered: true, ..saved }.returns_with_writes());

        let unsaved = Leave { has_snapshots: false, ..saved };
        assert!(!unsaved.returns_with_writes());
        assert!(unsaved.loses_pending_writes());
        assert!(!Leave { is_alone: false, ..unsaved }.loses_pending_writes());
        assert!(!Leave { exit: Exit::Replacement, ..unsaved }.loses_pending_writes());
    }

    #[test]
    fn only_an_unacknowledged_leave_releases_its_slots_by_gossip() {
        let ended = Stop { step: StopStep::Ended, ..CLOSING };
        let owner = Leave { holds_slots: true, ..Leave::default() };
        assert!(owner.must_release_slots(&stopping(ended)));
        assert!(!owner.must_release_slots(&stopping(Stop { is_acknowledged: true, ..ended })));
        assert!(!Leave::default().must_release_slots(&stopping(ended)));
    }

    #[test]
    fn only_a_closing_node_waits_for_a_busy_shard() {
        let stuck = Leave {
            has_stuck_changes: true,
            has_delivered: true,
            is_acknowledged: true,
            others_own_all: true,
            any_stays: true,
            successors: READY,
            ..with_ms_left(1_000)
        };
        assert_eq!(step_from(Stop { step: StopStep::HandingOver, ..CLOSING }, stuck).0, StopStep::Closing);
        assert_eq!(step_from(CLOSING, stuck), (StopStep::Closing, vec![]));
        assert_eq!(step_from(CLOSING, Leave { has_stuck_changes: false, ..stuck }), (StopStep::Voting, vec![]));
    }

    #[test]
    fn the_loss_of_the_only_copy_is_reported_when_the_joiner_is_too_late() {
        let handing_over = Stop { step: StopStep::HandingOver, ..CLOSING };
        let successors = Successors { is_any_joining: true, ..NONE };
        let waiting = Leave { has_keys: true, has_slots: true, successors, ..with_ms_left(1) };
        assert_eq!(step_from(handing_over, waiting), (StopStep::HandingOver, vec![]));
        let late = Leave { time_left: Duration::ZERO, ..waiting };
        assert_eq!(step_from(handing_over, late).1, [Action::ReportLoss, Action::EndCalls]);
        assert_eq!(step_from(handing_over, Leave { has_snapshots: true, ..late }).1, [Action::EndCalls]);
    }
}
