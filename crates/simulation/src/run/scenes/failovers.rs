//! Both sides of a cut go on, and hosts restart with their snapshots. The counts of both sides must add up.
//!
//! A failover breaks the invariant of one owner, so these scenes check only totals.

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

/// The `small` side has forgotten the `large` one. Each has begun the key since, with 1 and with 10.
fn apart(small: &[HostIndex], large: &[HostIndex]) -> Stage {
    let mut stage = Stage::empty(small.len() + large.len());
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[small, large].concat());
    stage.run.pass(GOES_ON_MS);
    stage.cut(small, large, Traffic::All);
    stage.run.pass(GOES_ON_MS);
    let missing = stage.node(small[0]).membership.lock().missing();
    stage.node(small[0]).forget(&missing).expect("missing voters");
    stage.until("the small side goes on alone", |it| small.iter().any(|place| it.is_authority(*place)));
    stage.count(small[0], 1);
    stage.count(large[0], 10);
    stage.run.pass(GOES_ON_MS);
    stage
}

fn stop(stage: &mut Stage, places: &[HostIndex]) {
    stage.play(Fault::Leave, places);
    stage.until("the hosts have left", |it| !places.iter().any(|place| it.runs(*place)));
}

fn restart(stage: &mut Stage, place: HostIndex) {
    stop(stage, &[place]);
    stage.play(Fault::Start, &[place]);
    stage.until("the host serves again", |it| it.has_lease(place) && it.table(place).state() == NodeState::Ready);
    stage.run.pass(GOES_ON_MS);
}

/// Stops these hosts, repairs the link, and starts them beside the other side.
#[track_caller]
fn assert_sum_after_stop_of(stage: &mut Stage, places: &[HostIndex], sum: &str) {
    stop(stage, places);
    stage.run.heal();
    stage.run.pass(SPREAD_MS);
    stage.bring_up(places);
    stage.until_all_have(sum);
    stage.never_for(GOES_ON_MS, "the total has changed", |it| !it.has(0, sum.as_bytes()));
}

#[test]
fn a_side_that_has_stopped_brings_the_counters_that_it_has_begun() {
    for stopped in [&[2][..], &[0, 1]] {
        assert_sum_after_stop_of(&mut apart(&[2], &[0, 1]), stopped, "11");
    }
}

#[test]
fn each_of_two_hosts_brings_the_counters_that_it_has_begun_alone() {
    for stopped in [0, 1] {
        let mut stage = Stage::empty(2);
        stage.run.world.config.two_host_failover = true;
        stage.run.snapshot_every_ms = Some(u64::MAX);
        stage.bring_up(&[0, 1]);
        stage.run.pass(GOES_ON_MS);
        stage.cut(&[0], &[1], Traffic::All);
        stage.until("both own the key", |it| it.is_authority(0) && it.is_authority(1));
        stage.count(0, 1);
        stage.count(1, 10);
        stage.run.pass(GOES_ON_MS);
        assert_sum_after_stop_of(&mut stage, &[stopped], "11");
    }
}

#[test]
fn a_side_remembers_its_failover_over_restarts() {
    for (small, large) in [(&[2][..], &[0, 1][..]), (&[3, 4], &[0, 1, 2])] {
        let mut stage = apart(small, large);
        small.iter().for_each(|place| restart(&mut stage, *place));
        stage.count(small[0], 100);
        stage.run.pass(GOES_ON_MS);
        assert_sum_after_stop_of(&mut stage, small, "111");
    }
}

#[test]
fn a_host_that_returns_to_its_own_side_brings_no_deleted_counter() {
    for (is_cut_off, all_restart) in [(false, false), (true, false), (false, true)] {
        let mut stage = apart(&[3, 4], &[0, 1, 2]);
        stage.play(Fault::KillHost, &[0, 1, 2]);
        if is_cut_off {
            stage.cut(&[3], &[4], Traffic::All);
            stage.run.pass(GOES_ON_MS);
        }
        stop(&mut stage, &[4]);
        stage.until("n3 owns the key", |it| it.is_authority(3));
        stage.call(3, Op::Del);
        stage.run.pass_quietly(700_000);
        assert_eq!(stage.state(3), None);
        if all_restart {
            stop(&mut stage, &[3]);
        }
        stage.mend(&[3], &[4]);
        stage.bring_up(&[3, 4]);
        stage.never_for(GOES_ON_MS, "the counter is back", |it| it.has(3, b"1"));
    }
}
