//! Tests the steps that the model leaves out: isolation, ejection and the waits of a stop.

use std::time::Duration;

use kv_net::cluster::Phase;
use kv_store::record::Stamp;
use kv_store::segment::lineage::Resumption;
use kv_store::segment::position::WakeState;
use kv_store::segment::table::NodeState;

use super::*;

const SERVING: State = State { stage: Stage::Serving, copies: Copies::Followed };

/// The round of `a`, which has the keys of the running member `b`.
fn calm() -> Round<'static> {
    let other =
        Report { node_id: "b", phase: Phase::Ready, is_running: true, sends_batches: true, ..Report::default() };
    Round {
        me: Report { node_id: "a", ..Report::default() },
        others: vec![other],
        search: Search { has_joined: true, steady_rounds: 2, ..Search::default() },
        ..Round::default()
    }
}

fn find_behind(state: &State) -> (State, Vec<Action>) {
    step(state, Facts::Seen(&Round { is_behind: true, ..calm() }))
}

/// Takes steps until the state stays, and returns all actions.
fn settle(state: &mut State, facts: Facts<'_>) -> Vec<Action> {
    let mut all = Vec::new();
    loop {
        let (next, actions) = step(state, facts);
        all.extend(actions);
        if std::mem::replace(state, next) == *state {
            return all;
        }
    }
}

#[test]
fn a_host_that_is_behind_withdraws_and_claims_only_after_its_pull() {
    let (mut dropped, actions) = find_behind(&SERVING);
    assert_eq!(actions, [Action::Withdraw, Action::DropCopies(Loss::Isolation)]);
    assert_eq!(settle(&mut dropped, Facts::Connected(&Round { lacks_keys: true, ..calm() })), []);
    assert_eq!(settle(&mut dropped, Facts::Connected(&calm())), [Action::CheckCopies]);
    assert_eq!(step(&dropped, Facts::CopiesChecked).0.stage, Stage::Claiming);
}

#[test]
fn a_snapshot_is_dropped_only_for_a_member_that_has_shown_its_lease_in_a_meeting() {
    let loaded = State { stage: Stage::Judging, copies: Copies::Loaded };
    let mut woken = calm();
    woken.others[0].lacked_lease = true;
    assert_eq!(step(&loaded, Facts::Seen(&woken)).0.copies, Copies::Loaded);
    assert_eq!(step(&loaded, Facts::Seen(&calm())).0.copies, Copies::Dropped);
}

/// The meeting may show that the two are the sides of a failover, which merge by key.
#[test]
fn a_snapshot_is_merged_into_a_resumed_cluster_only_after_the_meeting() {
    let loaded = State { stage: Stage::Judging, copies: Copies::Loaded };
    let mut round = calm();
    round.me.cluster_time = 2_000;
    round.others[0].wake = WakeState::Awake;
    let [at, open_until] = [5_000, 9_000].map(Stamp::at_ms);
    round.others[0].resumption = Resumption { from: 1_000, leased_at: Stamp::NONE, at, open_until, run: at };
    let verdicts = [true, false].map(|is_stale| {
        round.others[0].is_stale = is_stale;
        step(&loaded, Facts::Seen(&round)).0.copies
    });
    assert_eq!(verdicts, [Copies::Loaded, Copies::Merging]);
}

#[test]
fn an_isolated_host_that_leaves_serves_no_pull() {
    let (leaving, _) = step(&SERVING, Facts::Leave(&Leave::default()));
    let (state, actions) = find_behind(&leaving);
    assert_eq!(actions, [Action::Withdraw, Action::Release]);
    assert!(state.copies.are_in_doubt());
    assert_eq!(state.phase(), Phase::Leaving);
}

#[test]
fn an_ejected_member_is_ready_for_php_and_returns_with_all_keys() {
    let mut state = SERVING;
    settle(&mut state, Facts::Connected(&Round { is_accused: true, ..calm() }));
    assert_eq!((state.phase(), state.shown()), (Phase::Joining, NodeState::Ready));
    settle(&mut state, Facts::Connected(&Round { lacks_keys: true, ..calm() }));
    assert_eq!(state.stage, Stage::Ejected);
    settle(&mut state, Facts::Connected(&calm()));
    assert_eq!(state, SERVING);
}

#[test]
fn a_stop_waits_for_the_others_and_then_for_its_successor_but_not_for_ever() {
    let mut state = SERVING;
    let mut leave = Leave {
        timeout_ms: 2_000,
        time_left: Duration::from_secs(2),
        has_snapshots: true,
        has_quorum: true,
        has_slots: true,
        any_stays: true,
        successors: Successors { is_any_ready: true, is_any_connected: true, ..Successors::default() },
        ..Leave::default()
    };
    assert_eq!(settle(&mut state, Facts::Leave(&leave)), [Action::AnnounceStop]);
    assert_eq!(state.phase(), Phase::Ready);
    leave.elapsed_ms = 500;
    assert_eq!(settle(&mut state, Facts::Leave(&leave)), [Action::BeginLeave, Action::Stay]);
    leave.elapsed_ms = 25_000;
    leave.time_left = Duration::ZERO;
    assert_eq!(settle(&mut state, Facts::Leave(&leave)), [Action::EndCalls]);
}

#[test]
fn only_a_reload_without_a_quorum_casts_no_last_vote() {
    let casts = |exit, has_quorum| {
        let leave = Leave { exit, has_quorum, time_left: Duration::ZERO, is_acknowledged: true, ..Leave::default() };
        settle(&mut SERVING.clone(), Facts::Leave(&leave)).contains(&Action::CastLastVote)
    };
    assert!(casts(Exit::Stop, false));
    assert!(casts(Exit::Replacement, true));
    assert!(!casts(Exit::Replacement, false));
}

#[test]
#[should_panic = "the life cycle has no way"]
fn a_transition_outside_the_diagram_ends_the_node() {
    step(&State { stage: Stage::Judging, copies: Copies::Loaded }, Facts::CopiesChecked);
}
