//! The write of a refused append is hidden under another one when its undo comes.

use kv_store::segment::position::WakeState;

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;
use crate::history::Ret;

/// An owner looks for lost bytes for 30 s while a member is missing. In milliseconds.
const FALLBACK_MS: u64 = 40_000;

fn append(word: &'static [u8]) -> Op {
    Op::Append { value: word.into(), kind: None }
}

/// Needs an undo that restores the earlier write under its own id. With a new id on each host, no host could complete
/// the placeholder of another.
#[test]
fn every_host_undoes_a_chain_of_refused_appends_to_the_same_write() {
    let mut stage = Stage::of(3);
    stage.call(0, append(b"1,"));
    stage.until_all_have("1,");
    let confirmed = stage.state(0).expect("the value").write_id();
    stage.hold_back(1, 0);
    stage.hold_back(2, 0);
    stage.run.call(0, 0, append(b"2,"));
    stage.until("n0 has the first append", |it| it.has(0, b"1,2,"));
    stage.run.call(0, 0, append(b"3,"));
    stage.until_all_have("1,2,3,");
    assert!(!matches!(stage.result(), Ret::Value(_)));
    stage.heal();
    stage.until_all_have("1,");
    for place in 0..3 {
        assert_eq!(stage.state(place).expect("the value").write_id(), confirmed, "n{place}");
    }
}

/// Needs an undo that knows the new id of a fallback.
#[test]
fn a_refused_append_is_undone_after_a_lost_value_has_fallen_back_to_it() {
    let mut stage = Stage::of(5);
    stage.call(0, append(LARGE));
    let refused = [LARGE, b"refused,"].concat();
    // n4 gets no reply, and cannot send its undo until the heal.
    stage.hold_back(0, 4);
    stage.run.call(4, 0, append(b"refused,"));
    stage.until("the replica has the append", |it| it.has(1, &refused));
    stage.cut(&[4], &[0, 1, 2, 3], Traffic::All);
    assert!(!matches!(stage.result(), Ret::Value(_)));

    stage.hold_back(0, 1);
    stage.run.call(0, 0, append(b"lost,"));
    let is_longer = |state: State| state.byte_len() > Some(refused.len() as u32);
    stage.until("n2 has the next placeholder", |it| it.state(2).is_some_and(is_longer));
    stage.play(Fault::KillHost, &[0]);
    stage.until("n1 has pulled that placeholder", |it| it.has_placeholder(1));
    stage.within(FALLBACK_MS, "n1 has fallen back", |it| it.has(1, &refused));
    stage.heal();
    stage.until("the append is undone", |it| it.has(1, LARGE));
}

#[test]
fn an_undone_swap_restores_the_expiry_however_long_its_caller_has_waited() {
    for caller in [0, 1] {
        let mut stage = Stage::of(5);
        let ends_at = stage.run.now + 60_000;
        stage.call(0, Op::Set { value: "old".into(), ttl_ms: Some(60_000), kind: None, over: None });
        stage.until_all_have("old");
        stage.cut(&[0, 1], &[2, 3, 4], Traffic::Tcp);
        let swap = Op::Cas { expected: Some("old".into()), new: Some("new".into()), ttl_ms: None, kind: None };
        let (mut thread, Run { now, hosts, workload, .. }) = (Thread::new(caller, 1, Random::new(0)), &mut stage.run);
        thread.is_direct = true;
        thread.call(*now, 0, swap, &mut hosts[caller], workload);
        stage.run.threads.push(thread);
        assert!(matches!(stage.result(), Ret::Refused(_)));
        stage.heal();
        stage.run.pass(500);
        stage.until_all_have("old");
        let ttl_ms = stage.state(0).and_then(|state| state.ttl_ms).expect("an expiry");
        assert!((stage.run.now + ttl_ms).abs_diff(ends_at) < 100, "n{caller}: {ttl_ms} ms at {}", stage.run.now);
    }
}

/// n0 has the key with this value, and is cut off. It waits a second for the quorum of a conditional call.
fn cut_off_owner(value: &'static str, ttl_ms: Option<u64>) -> Stage {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.run.world.config.conditional_timeout_ms = 1_000;
    stage.bring_up(&[0, 1, 2]);
    stage.call(0, Op::Set { value: value.into(), ttl_ms, kind: None, over: None });
    stage.run.pass(SPREAD_MS);
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage
}

/// The value `gone` is swapped for nothing.
fn begin_swap(stage: &mut Stage, value: &'static str) {
    let new = (value != "gone").then(|| "1".into());
    stage.run.call(0, 0, Op::Cas { expected: Some(value.into()), new, ttl_ms: None, kind: None });
    stage.until("n0 has swapped", |it| !it.has(0, value.as_bytes()));
}

#[track_caller]
fn assert_stays_away(stage: &mut Stage, value: &str) {
    stage.mend(&[0], &[1, 2]);
    stage.never_for(3 * GOES_ON_MS, "the key is back", |it| it.has(1, value.as_bytes()) || it.has(1, b"1"));
    assert!(stage.all_serve() && !stage.has(0, value.as_bytes()));
}

#[test]
fn the_undo_of_a_swap_brings_back_no_key_that_was_deleted_during_the_cut() {
    // The later swap is undone without the lease.
    for (value, after_ms) in [("5", 0), ("old", 0), ("5", SPREAD_MS), ("old", SPREAD_MS), ("gone", SPREAD_MS)] {
        let mut stage = cut_off_owner(value, None);
        stage.run.pass(after_ms);
        begin_swap(&mut stage, value);
        stage.until("n1 owns the key", |it| it.is_authority(1));
        stage.run.pass(SPREAD_MS);
        stage.run.call(1, 0, Op::Del);
        stage.run.pass_quietly(30_000);
        assert!(stage.has(0, value.as_bytes()) && stage.state(1).is_none());
        assert_stays_away(&mut stage, value);
    }
}

#[test]
fn a_delete_and_a_count_after_an_undo_outlast_the_drop_of_the_copies() {
    let mut stage = cut_off_owner("5", None);
    stage.run.pass(SPREAD_MS);
    begin_swap(&mut stage, "5");
    stage.until("n0 has undone the swap", |it| it.has(0, b"5"));
    stage.call(0, Op::Del);
    stage.count(0, 1);
    stage.run.pass(GOES_ON_MS);
    stage.run.free_a_tombstone();
    stage.run.pass(GOES_ON_MS);
    stage.mend(&[0], &[1, 2]);
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.until_all_have("1");
}

/// The owner wakes with clocks that have stood still, and takes the key for alive.
#[test]
fn the_undo_of_a_swap_brings_back_no_key_that_has_expired_while_its_owner_was_paused() {
    for (value, is_undone_first) in [("5", false), ("5", true), ("old", false), ("old", true)] {
        let mut stage = cut_off_owner(value, Some(3 * GOES_ON_MS));
        let paused_at = stage.run.now;
        stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
        stage.run.pass(3 * GOES_ON_MS);
        stage.run.play(Fault::StopHost { place: 0, until: 0 });
        stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
        begin_swap(&mut stage, value);
        if is_undone_first {
            stage.until("n0 has undone the swap", |it| it.has(0, value.as_bytes()));
        }
        assert_stays_away(&mut stage, value);
    }
}
