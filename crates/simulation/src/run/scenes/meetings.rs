//! Hosts meet again after a pause, a wrong clock or a failover. What has ended stays ended, and what one side wrote stays.

use kv_store::segment::position::WakeState;

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

/// With shortened absences, a tombstone is freed after so many milliseconds.
const LONG_MS: u64 = 30_000;

const YEAR_MS: i64 = 31_536_000_000;

/// Three hosts have the key as `old`, with this TTL. n0 owns it.
fn with_old_value(ttl_ms: Option<u64>) -> Stage {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(SPREAD_MS);
    stage.call(0, Op::Set { value: Bytes::from_static(b"old"), ttl_ms, kind: None, over: None });
    stage.until_all_have("old");
    stage
}

fn cut_off_n0(stage: &mut Stage) {
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.is_authority(1));
}

fn fail_over_n0(stage: &mut Stage) {
    assert_eq!(stage.node(0).forget(&["n1".to_owned(), "n2".to_owned()]), Ok(()));
    stage.until("n0 goes on alone", |it| it.is_authority(0));
    stage.run.pass(GOES_ON_MS);
}

#[track_caller]
fn assert_ends_without_key(stage: &mut Stage) {
    let has_key = |it: &Stage| (0..3).any(|place| it.has(place, b"old"));
    stage.run.heal();
    stage.until("all hosts serve", Stage::all_serve);
    stage.within(SPREAD_MS, "no host has the key", |it| !has_key(it));
    stage.never_for(GOES_ON_MS, "the key is back", has_key);
}

#[test]
fn a_paused_machine_brings_back_no_deleted_and_no_expired_key() {
    for (ttl_ms, pause_ms, has_lost_time) in
        [(None, LONG_MS, false), (None, LONG_MS, true), (Some(15_000), 15_000, true)]
    {
        let mut stage = with_old_value(ttl_ms);
        let paused_at = stage.run.now;
        stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
        cut_off_n0(&mut stage);
        if ttl_ms.is_none() {
            stage.call(1, Op::Del);
        }
        stage.run.pass_quietly(pause_ms);
        assert_eq!(stage.state(1), None);
        if has_lost_time {
            stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
        }
        assert_ends_without_key(&mut stage);
    }
}

#[test]
fn a_host_that_has_missed_no_delete_keeps_its_copies_however_long_it_was_away() {
    let mut stage = with_old_value(None);
    cut_off_n0(&mut stage);
    stage.run.pass_quietly(2 * LONG_MS);
    stage.run.heal();
    stage.never_for(GOES_ON_MS, "n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.heal();
}

#[test]
fn a_delete_on_either_side_of_a_failover_outlasts_its_tombstone() {
    for deleter in [0, 1] {
        let mut stage = with_old_value(None);
        cut_off_n0(&mut stage);
        fail_over_n0(&mut stage);
        stage.call(deleter, Op::Del);
        stage.run.pass_quietly(LONG_MS);
        assert_eq!(stage.state(deleter), None);
        assert_ends_without_key(&mut stage);
    }
}

#[test]
fn a_side_that_fails_over_and_writes_nothing_takes_no_lock_away() {
    let mut stage = with_old_value(None);
    stage.call(0, Op::Del);
    stage.run.pass(SPREAD_MS);
    cut_off_n0(&mut stage);
    fail_over_n0(&mut stage);
    assert!(stage.lock(1, "first"));
    stage.run.heal();
    stage.until("all hosts serve", Stage::all_serve);
    assert!(!stage.lock(0, "second"));
    stage.until_all_have("first");
}

#[test]
fn a_host_that_boots_with_any_clock_writes_above_what_it_replaces_and_moves_no_other_clock() {
    for wrong_by_ms in [-57 * YEAR_MS, 30 * YEAR_MS] {
        let mut stage = Stage::empty(3);
        (0..3).for_each(|place| stage.run.play(Fault::SetWallClock { place, ahead_ms: 57 * YEAR_MS }));
        stage.bring_up(&[1, 2]);
        stage.set(1, b"old");
        let written_at = stage.state(1).expect("the value").stamp;
        stage.run.play(Fault::SetWallClock { place: 0, ahead_ms: 57 * YEAR_MS + wrong_by_ms });
        stage.bring_up(&[0]);
        stage.set(1, b"new");
        stage.until_all_have("new");
        let stamp = stage.state(0).expect("the value").stamp;
        assert!(stamp > written_at && stamp.ms_since(written_at) < LONG_MS, "{stamp:?} after {written_at:?}");
    }
}
