//! The steps of a graceful leave: a node delivers its slots and shares, and votes until the others can do without it.

use kv_net::cluster::Phase;

use super::action::Action;
use super::facts::{Exit, Leave};
use super::state::{Stage, State, Stop, StopStep};

/// How long a node that has handed everything over waits for the last answers, in milliseconds.
pub const LAST_ACKS_MS: u64 = 200;
/// How long a node stays for a member that is taking its keys. Kubernetes kills a pod after 30 s.
const HANDOVER_MAX_MS: u64 = 25_000;
/// How long the last member waits for news of a host that needs its keys.
const SUCCESSOR_NEWS_MS: u64 = 1_000;
/// Hosts whose stops begin within this time stop together.
const JOINT_STOP_MS: u64 = 500;

pub(super) fn step(state: &State, leave: &Leave) -> (State, Vec<Action>) {
    let (stop, actions) = match state.stage {
        Stage::Stopping(stop) => go_on(stop, leave),
        _ => begin(state, leave),
    };
    (state.with_stage(Stage::Stopping(stop)), actions)
}

/// A leave takes only milliseconds. So one host would be the last in every stop, and the cluster could not start without
/// its snapshot. Therefore a host first waits a moment for the others to stop too.
fn begin(state: &State, leave: &Leave) -> (Stop, Vec<Action>) {
    let stop = Stop {
        step: StopStep::Settling,
        was_ready: state.phase() == Phase::Ready && !leave.is_client,
        has_lost_quorum: false,
        // With a quorum the others remove this voter. The next node may have settings for another cluster.
        keeps_vote: leave.exit == Exit::Replacement && !leave.has_quorum,
        is_acknowledged: false,
    };
    if stop.was_ready && leave.has_snapshots && leave.exit == Exit::Stop {
        return (stop, Vec::new());
    }
    (Stop { step: StopStep::HandingOver, ..stop }, vec![Action::BeginLeave])
}

fn go_on(mut stop: Stop, leave: &Leave) -> (Stop, Vec<Action>) {
    if matches!(stop.step, StopStep::HandingOver | StopStep::Closing) {
        stop.has_lost_quorum |= !leave.has_quorum;
        stop.keeps_vote &= !leave.has_quorum;
    }
    let may_wait_for_others = leave.elapsed_ms < JOINT_STOP_MS.min(leave.timeout_ms / 4);
    let (step, actions) = match stop.step {
        // After an earlier leave, large values get their new replicas only while those are ready.
        StopStep::Settling if leave.are_slots_moving && may_wait_for_others => (stop.step, Vec::new()),
        StopStep::Settling => (StopStep::Announced, vec![Action::AnnounceStop]),
        StopStep::Announced if leave.any_stays && may_wait_for_others => (stop.step, Vec::new()),
        StopStep::Announced => (StopStep::HandingOver, vec![Action::BeginLeave]),
        StopStep::HandingOver => hand_over(stop, leave),
        StopStep::Closing => return (close(stop, leave), Vec::new()),
        StopStep::Voting => vote(stop, leave),
        StopStep::Ended => end(stop, leave),
    };
    (Stop { step, ..stop }, actions)
}

fn hand_over(stop: Stop, leave: &Leave) -> (StopStep, Vec<Action>) {
    if has_handed_over(stop, leave) || is_last(stop, leave) {
        return (StopStep::Closing, vec![Action::EndCalls]);
    }
    if let Some(actions) = wait(stop, leave) {
        return (stop.step, actions);
    }
    let is_joiner_late = leave.successors.is_any_joining && !leave.successors.is_any_ready;
    if is_joiner_late && has_only_copy(leave) {
        return (StopStep::Closing, vec![Action::ReportLoss, Action::EndCalls]);
    }
    (StopStep::Closing, vec![Action::EndCalls])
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
    let is_delivered = leave.has_delivered || !leave.successors.are_expected(stop.has_lost_quorum);
    if is_delivered && leave.is_acknowledged {
        return Stop { step: StopStep::Voting, is_acknowledged: true, ..stop };
    }
    let may_give_up = is_delivered || leave.is_overdue;
    if may_give_up && leave.in_step_ms >= LAST_ACKS_MS {
        return Stop { step: StopStep::Voting, ..stop };
    }
    stop
}

fn vote(stop: Stop, leave: &Leave) -> (StopStep, Vec<Action>) {
    let gives_quorum = leave.is_voter && leave.has_quorum && !leave.quorum_stays;
    // That includes a joining member: one that leaves later needs its lease until that one has taken its slots.
    if gives_quorum
        && leave.successors.are_here()
        && let Some(actions) = wait(stop, leave)
    {
        return (stop.step, actions);
    }
    end(stop, leave)
}

fn end(stop: Stop, leave: &Leave) -> (StopStep, Vec<Action>) {
    if stop.keeps_vote || leave.is_client {
        return (StopStep::Ended, Vec::new());
    }
    (StopStep::Ended, vec![Action::CastLastVote])
}

/// `None`: the time is up. The time in which a member is taking this node's place does not count.
fn wait(stop: Stop, leave: &Leave) -> Option<Vec<Action>> {
    let may_stay = leave.timeout_ms != 0 && leave.elapsed_ms + leave.timeout_ms < HANDOVER_MAX_MS;
    if may_stay && is_being_replaced(stop, leave) {
        return Some(vec![Action::Stay]);
    }
    (!leave.is_overdue).then(Vec::new)
}

fn is_being_replaced(stop: Stop, leave: &Leave) -> bool {
    // A closed node hands no slot over, and a member that waits with its snapshot lets no takeover finish.
    let blocks_slots = stop.step >= StopStep::Closing && leave.has_slots;
    if blocks_slots || leave.is_awaited || leave.is_client {
        return false;
    }
    let has_keys_for_joiner = leave.successors.is_any_joining && leave.has_slots;
    leave.successors.is_any_connected && (leave.has_quorum || has_keys_for_joiner)
}
