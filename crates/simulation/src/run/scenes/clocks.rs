//! Hosts start from their snapshots, and the wall clock of one has become wrong during the stop.

use kv_store::record::{KeyBuf, KeyState};
use kv_store::segment::position::WakeState;

use super::failovers::{fail_over, restart, stop};
use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

const STOP_MS: u64 = 20_000;

/// These groups of hosts have stopped in their order, with a value of this TTL. Returns when it expires.
fn stopped(groups: &[&[HostIndex]], ttl_ms: u64) -> (Stage, u64) {
    let hosts = &groups.concat();
    let mut stage = Stage::empty(hosts.len());
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(hosts);
    stage.run.pass(SPREAD_MS);
    let expires_at = stage.run.now + ttl_ms;
    stage.call(0, Op::Set { value: Bytes::from_static(b"held"), ttl_ms: Some(ttl_ms), kind: None, over: None });
    stage.until_all_have("held");
    groups.iter().for_each(|group| stop(&mut stage, group));
    stage.run.pass_quietly(STOP_MS);
    (stage, expires_at)
}

#[test]
fn one_wrong_clock_at_a_start_of_all_hosts_changes_no_ttl() {
    let ahead = [30_000, 172_800_000];
    let behind = -172_800_000;
    for (hosts, errors_ms) in [(&[0, 1, 2][..], [ahead[0], ahead[1], -15_000, behind].as_slice()), (&[0, 1], &ahead)] {
        for (place, ahead_ms) in hosts.iter().flat_map(|place| errors_ms.iter().map(move |ms| (*place, *ms))) {
            let (mut stage, expires_at) = stopped(&[hosts], 100_000);
            stage.run.play(Fault::SetWallClock { place, ahead_ms });
            stage.bring_up(hosts);
            stage.until_all_have("held");
            for host in hosts {
                let ends_at = stage.run.now + stage.state(*host).and_then(|it| it.ttl_ms).expect("a TTL");
                assert!(ends_at.abs_diff(expires_at) < 200, "n{place} is {ahead_ms} ms ahead: {ends_at} on n{host}");
            }
        }
    }
}

#[test]
fn a_clock_that_is_behind_brings_back_no_key_that_has_expired_during_the_stop() {
    for hosts in [&[0, 1, 2][..], &[0, 1]] {
        for place in hosts {
            let (mut stage, _) = stopped(&[hosts], STOP_MS);
            stage.run.play(Fault::SetWallClock { place: *place, ahead_ms: -172_800_000 });
            stage.bring_up(hosts);
            stage.never_for(GOES_ON_MS, "the key is back", |it| hosts.iter().any(|host| it.has(*host, b"held")));
        }
    }
}

#[test]
fn a_machine_whose_clocks_have_stood_still_serves_again_within_two_seconds() {
    let mut stage = Stage::of(3);
    stage.run.pass(GOES_ON_MS);
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    stage.run.pass(2 * GOES_ON_MS);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: 2 * GOES_ON_MS });
    stage.until("n0 has dropped its copies", |it| it.table(0).state() != NodeState::Ready);
    stage.within(2_000, "all hosts serve", Stage::all_serve);
}

#[test]
fn a_host_that_has_started_during_the_pause_of_a_machine_sees_that_its_clocks_have_stood_still() {
    let mut stage = Stage::of(3);
    stage.run.pass(GOES_ON_MS);
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stop(&mut stage, &[2]);
    stage.play(Fault::Start, &[2]);
    stage.run.pass(GOES_ON_MS);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: 2 * GOES_ON_MS });
    stage.mend(&[0], &[2]);
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
}

/// The machine has missed no delete, and its old lease has ended before the meeting.
#[test]
fn a_paused_machine_brings_no_expired_key_to_hosts_that_have_all_restarted_since() {
    let mut stage = Stage::of(5);
    stage.run.pass(GOES_ON_MS);
    stage.call(0, Op::Set { value: Bytes::from_static(b"held"), ttl_ms: Some(STOP_MS), kind: None, over: None });
    stage.until_all_have("held");
    let (paused_at, others) = (stage.run.now, [1, 2, 3, 4]);
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    stage.cut(&[0], &others, Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.run.pass_quietly(STOP_MS);
    others.into_iter().for_each(|place| restart(&mut stage, place));
    assert_eq!(stage.state(1), None);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
    stage.run.pass(GOES_ON_MS);
    stage.mend(&[0], &others);
    stage.never_for(GOES_ON_MS, "the expired key is back", |it| it.has(1, b"held"));
    assert!(stage.all_serve() && !stage.has(0, b"held"));
}

#[test]
fn a_new_host_keeps_no_copy_of_a_machine_that_has_just_woken() {
    let mut stage = Stage::empty(3);
    stage.place_key(&[2, 0, 1]);
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    stage.call(0, Op::Set { value: Bytes::from_static(b"held"), ttl_ms: Some(GOES_ON_MS), kind: None, over: None });
    stage.until_all_have("held");
    let paused_at = stage.run.now;
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.run.pass(2 * GOES_ON_MS);
    stop(&mut stage, &[2]);
    stage.cut(&[1], &[2], Traffic::All);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
    stage.mend(&[0], &[2]);
    stage.play(Fault::Start, &[2]);
    stage.until("n2 has pulled the key", |it| it.runs(2) && it.has(2, b"held"));
    stage.mend(&[1], &[0, 2]);
    stage.never_for(GOES_ON_MS, "the expired key is back", |it| it.has(1, b"held"));
    assert!(stage.all_serve());
}

/// That host is its own quorum, so it could go on as soon as it sees the others.
#[test]
fn the_host_that_has_stopped_last_asks_those_that_start_with_it() {
    let (mut stage, _) = stopped(&[&[0], &[1], &[2]], 100_000);
    stage.run.play(Fault::SetWallClock { place: 2, ahead_ms: 172_800_000 });
    stage.bring_up(&[0, 1, 2]);
    stage.until_all_have("held");
}

#[test]
fn a_clock_that_is_ahead_ends_no_undelivered_count_beside_a_running_cluster() {
    let mut stage = Stage::empty(3);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.call(2, Op::Incr { deltas: vec![7], ttl_ms: Some(100_000), kind: None });
    stop(&mut stage, &[2]);
    stage.run.play(Fault::SetWallClock { place: 2, ahead_ms: 300_000 });
    stage.mend(&[2], &[0, 1]);
    stage.bring_up(&[2]);
    stage.until_all_have("7");
}

/// The first host that returns makes the cluster's stamps jump, and its neighbour has the same wrong clock.
#[test]
fn a_cluster_that_has_run_through_the_stop_corrects_any_number_of_wrong_clocks() {
    let (large, small) = (&[0, 1, 2], &[3, 4]);
    for ahead_ms in [172_800_000, -15_000] {
        let mut stage = Stage::empty(5);
        stage.run.snapshot_every_ms = Some(u64::MAX);
        stage.bring_up(&[0, 1, 2, 3, 4]);
        stage.run.pass(GOES_ON_MS);
        stage.cut(small, large, Traffic::All);
        stage.run.pass(GOES_ON_MS);
        let expires_at = stage.run.now + 100_000;
        stage.call(4, Op::Incr { deltas: vec![7], ttl_ms: Some(100_000), kind: None });
        stop(&mut stage, small);
        stage.run.pass_quietly(STOP_MS);
        small.iter().for_each(|place| stage.run.play(Fault::SetWallClock { place: *place, ahead_ms }));
        stage.play(Fault::Start, small);
        stage.run.pass(GOES_ON_MS);
        stage.mend(small, large);
        stage.until_all_have("7");
        let ends_at = stage.run.now + stage.state(0).and_then(|it| it.ttl_ms).expect("a TTL");
        assert!(ends_at.abs_diff(expires_at) < 200, "{ahead_ms} ms ahead: {ends_at}, not {expires_at}");
    }
}

/// The cluster's copy arrives before the verdict, and becomes the base of the write.
#[test]
fn a_last_write_in_a_snapshot_gets_the_corrected_ttl() {
    let mut stage = Stage::empty(3);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.set(0, b"old");
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[0], &[1, 2], Traffic::All);
    stage.call(0, Op::Set { value: Bytes::from_static(b"new"), ttl_ms: Some(STOP_MS), kind: None, over: None });
    stage.run.pass(GOES_ON_MS);
    stop(&mut stage, &[0]);
    stage.run.pass_quietly(STOP_MS);
    stage.run.play(Fault::SetWallClock { place: 0, ahead_ms: -172_800_000 });
    stage.play(Fault::Start, &[0]);
    let copy = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(1).expect("the old value") };
    stage.store(0).apply_copy(&copy, true);
    stage.heal();
    stage.never_for(GOES_ON_MS, "the expired value is back", |it| it.has(1, b"new"));
}

/// By its stamps the others have been absent for years, so it would fold its counters at once.
#[test]
fn a_host_that_restarts_with_its_clock_ahead_remembers_its_failover() {
    let mut stage = Stage::empty(3);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.count(0, 1);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    fail_over(&mut stage, &[2]);
    stage.run.pass(GOES_ON_MS);
    stop(&mut stage, &[2]);
    stage.run.play(Fault::SetWallClock { place: 2, ahead_ms: 300_000_000_000 });
    stage.play(Fault::Start, &[2]);
    stage.until("n2 goes on alone", |it| it.is_authority(2));
    stage.count(2, 10);
    stage.count(0, 100);
    stage.run.pass(GOES_ON_MS);
    assert!(stage.store(2).segment().annex().has_failed_over(), "n2 has forgotten the other side");
    stage.mend(&[2], &[0, 1]);
    stage.until_all_have("111");
}

#[test]
fn a_fold_during_a_stop_covers_no_count_of_a_host_whose_clock_was_set_back() {
    let mut stage = Stage::empty(3);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.count(0, 100);
    stage.until_all_have("100");
    stop(&mut stage, &[2]);
    stage.run.pass(2 * GOES_ON_MS);
    stage.count_degraded(1, 10);
    stage.until("n0 has folded", |it| it.has(0, b"110") && it.state(0).unwrap().body.shares().list.len() == 1);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.play(Fault::SetWallClock { place: 2, ahead_ms: -172_800_000 });
    stage.play(Fault::Start, &[2]);
    stage.count_degraded(2, 1);
    stage.mend(&[2], &[0, 1]);
    stage.until_all_have("111");
}
