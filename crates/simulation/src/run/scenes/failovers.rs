//! Both sides of a cut go on, and hosts restart with their snapshots. The counts of both sides must add up.
//!
//! A failover breaks the invariant of one owner, so these scenes check only totals.

use kv_store::record::LIMIT_PREFIX;
use kv_store::segment::position::WakeState;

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
    fail_over(&mut stage, small);
    stage.count(small[0], 1);
    stage.count(large[0], 10);
    stage.run.pass(GOES_ON_MS);
    stage
}

pub(super) fn fail_over(stage: &mut Stage, side: &[HostIndex]) {
    let missing = stage.node(side[0]).membership.lock().missing();
    stage.node(side[0]).forget(&missing).expect("missing voters");
    stage.until("that side goes on alone", |it| side.iter().any(|place| it.is_authority(*place)));
}

pub(super) fn stop(stage: &mut Stage, places: &[HostIndex]) {
    stage.play(Fault::Leave, places);
    stage.until("the hosts have left", |it| !places.iter().any(|place| it.runs(*place)));
}

pub(super) fn restart(stage: &mut Stage, place: HostIndex) {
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
fn a_jump_of_the_stamps_ends_no_absence_of_a_snapshot() {
    let mut stage = apart(&[3, 4], &[0, 1, 2]);
    let (segment, clock) = (stage.store(0).segment(), stage.store(0).clock());
    segment.hlc_observe(segment.time(clock).plus_ms(31_536_000_000), clock);
    assert_sum_after_stop_of(&mut stage, &[3, 4], "11");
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

/// The side that stops last has the newest snapshots. If the other has resumed by then, these are merged.
#[test]
fn both_sides_bring_their_counters_after_a_stop_of_all_hosts() {
    let sides = [&[2][..], &[0, 1]];
    for (first, last) in [(sides[0], sides[1]), (sides[1], sides[0])] {
        for resumes_alone in [false, true] {
            let mut stage = apart(sides[0], sides[1]);
            stop(&mut stage, first);
            stage.run.pass_quietly(200_000);
            stop(&mut stage, last);
            if resumes_alone {
                stage.play(Fault::Start, first);
                stage.until("that side has resumed", |it| first.iter().any(|place| it.is_authority(*place)));
            }
            stage.run.heal();
            stage.bring_up(&[0, 1, 2]);
            stage.until_all_have("11");
            stage.never_for(GOES_ON_MS, "the total has changed", |it| !it.has(0, b"11"));
        }
    }
}

/// The small side begins the counter before or after its failover, and resumes the cluster from its older snapshot.
#[test]
fn no_merge_of_a_newer_snapshot_deletes_a_counter_that_only_the_other_side_has() {
    for has_lease in [false, true] {
        let mut stage = Stage::empty(3);
        stage.run.snapshot_every_ms = Some(u64::MAX);
        stage.place_key(&[2]);
        stage.bring_up(&[0, 1, 2]);
        stage.run.pass(GOES_ON_MS);
        stage.cut(&[2], &[0, 1], Traffic::All);
        stage.until("n2 has no lease", |it| !it.has_lease(2));
        stage.run.pass(SPREAD_MS);
        if !has_lease {
            stage.count(2, 1);
        }
        stage.run.pass(GOES_ON_MS);
        fail_over(&mut stage, &[2]);
        if has_lease {
            stage.count(2, 1);
        }
        stage.run.pass(GOES_ON_MS);
        stop(&mut stage, &[2]);
        stage.run.pass_quietly(200_000);
        stop(&mut stage, &[0, 1]);
        stage.run.heal();
        for place in [2, 0, 1] {
            stage.play(Fault::Start, &[place]);
            stage.until("the host serves", |it| it.has_lease(place) && it.table(place).state() == NodeState::Ready);
            stage.run.pass(GOES_ON_MS);
            assert!(stage.has(2, b"1"), "after the start of n{place}; with a lease: {has_lease}");
        }
    }
}

/// n0 has got the counter from n1, so no host with a share in it loses a slot when the sides meet.
#[test]
fn a_replaced_owner_passes_on_a_counter_that_another_member_has_counted() {
    let mut stage = Stage::empty(3);
    stage.place_key(&[2, 0, 1]);
    stage.bring_up(&[0, 1, 2]);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.forget_missing(0);
    stage.run.pass(GOES_ON_MS);
    stop(&mut stage, &[0]);
    stage.until("n1 owns the key", |it| it.is_authority(1));
    stage.count(1, 1);
    stage.play(Fault::Start, &[0]);
    stage.until("n0 owns the key", |it| it.is_authority(0));
    fail_over(&mut stage, &[2]);
    stage.run.heal();
    stage.until("n0 is replaced", |it| !it.holds(0));
    stage.within(SPREAD_MS, "n2 has the counter", |it| it.has(2, b"1"));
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

#[test]
fn the_first_call_to_an_owner_of_the_other_side_finds_the_callers_counter() {
    let mut stage = Stage::of(3);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    fail_over(&mut stage, &[2]);
    stage.count(1, 5);
    stage.run.pass(GOES_ON_MS);
    let former = stage.table(1).owner(stage.slot());
    stage.mend(&[1], &[2]);
    stage.until("n1 takes n2 for the owner", |it| it.table(1).owner(it.slot()) != former);
    assert_eq!(stage.call(1, Op::Incr { deltas: vec![1], ttl_ms: None, kind: None }), crate::history::Ret::Value(6));
}

/// A short limit has plain shares, so only its stamp shows that it began without a lease.
#[test]
fn a_limit_from_just_after_the_lease_survives_a_failover_and_an_isolation() {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.place_key(&[2]);
    stage.run.workload.keys[0].key = KeyBuf::new(Key { namespace: &[LIMIT_PREFIX], ..stage.key() });
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.until("n2 has no lease", |it| !it.has_lease(2));
    stage.call(2, Op::Incr { deltas: vec![1], ttl_ms: Some(600_000), kind: None });
    stage.run.pass(GOES_ON_MS);
    stage.run.free_a_tombstone();
    fail_over(&mut stage, &[2]);
    stage.run.pass(GOES_ON_MS);
    stage.run.heal();
    stage.until_all_have("1");
}

/// The first host has the lease by itself. After a flap it may be the one that drops its copies.
#[test]
fn a_counter_that_one_of_two_hosts_begins_in_a_cut_is_unheard() {
    let mut stage = Stage::empty(2);
    stage.run.world.config.two_host_failover = true;
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.place_key(&[0]);
    stage.bring_up(&[0, 1]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[0], &[1], Traffic::All);
    stage.count(0, 1);
    stage.until("both own the key", |it| it.is_authority(0) && it.is_authority(1));
    let begun = stage.state(0).expect("the counter").incarnation.stamp;
    assert!(stage.store(0).segment().annex().heard_at.get() < begun);

    // This closes the first share. Only a pending entry of a snapshot keeps its unconfirmed amount.
    stage.run.pass(GOES_ON_MS);
    stage.count(0, 10);
    stop(&mut stage, &[0]);
    stage.play(Fault::Start, &[0]);
    stage.until("the snapshot is loaded", |it| it.has(0, b"11"));
    assert!(stage.store(0).is_pending(stage.key()));
}

/// n0 is a quorum by itself. It wakes with clocks that have stood still, so it drops its copies.
#[test]
fn a_counter_that_a_woken_quorum_begins_alone_survives_the_drop_of_its_copies() {
    let mut stage = Stage::of(2);
    stage.run.pass(GOES_ON_MS);
    let paused_at = stage.run.now;
    stage.run.play(Fault::StopHost { place: 0, until: u64::MAX });
    stage.cut(&[0], &[1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    fail_over(&mut stage, &[1]);
    stage.run.play(Fault::StopHost { place: 0, until: 0 });
    stage.run.play(Fault::SkipPause { place: 0, ms: stage.run.now - paused_at });
    stage.until("n0 misses n1", |it| it.sees(0, 1).is_none() && it.is_authority(0));
    stage.count(0, 5);
    stage.run.heal();
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.until("all hosts serve", Stage::all_serve);
    stage.until_all_have("5");
}

/// A host that is no voter yet can forget the only one.
#[test]
fn the_only_voter_does_not_take_its_last_seconds_for_heard() {
    let mut stage = Stage::of(1);
    stage.run.pass(2 * GOES_ON_MS);
    stage.count(0, 1);
    stage.run.pass(GOES_ON_MS / 2);
    let (begun, annex) = (stage.state(0).expect("the counter").incarnation.stamp, stage.store(0).segment().annex());
    assert!((Stamp::NONE.next()..begun).contains(&annex.heard_at.get()));
}

/// n4 stops with the undelivered counter in its snapshot. One that begins after the failover needs no lasting tombstone.
#[test]
fn a_stopped_neighbour_does_not_bring_back_a_counter_that_its_side_has_deleted() {
    for begins_before_failover in [true, false] {
        let mut stage = Stage::empty(5);
        stage.run.shorten_absences();
        stage.run.snapshot_every_ms = Some(u64::MAX);
        // Its later counters then have the same origin, and their end markers replace the first one.
        stage.place_key(&[3]);
        stage.bring_up(&[0, 1, 2, 3, 4]);
        stage.run.pass(GOES_ON_MS);
        stage.cut(&[3, 4], &[0, 1, 2], Traffic::All);
        stage.run.pass(GOES_ON_MS);
        if begins_before_failover {
            stage.count(4, 3);
            stage.run.pass(SPREAD_MS);
        }
        stop(&mut stage, &[4]);
        stage.run.pass(GOES_ON_MS);
        fail_over(&mut stage, &[3]);
        for _ in 0..3 {
            stage.count(3, 1);
            stage.call(3, Op::Del);
        }
        stage.run.pass_quietly(60_000);
        assert!(begins_before_failover || stage.state(3).is_none(), "the tombstone stays");
        stage.run.heal();
        stage.bring_up(&[4]);
        stage.never_for(GOES_ON_MS, "the counter is back", |it| it.has(0, b"3"));
    }
}

/// n3 gets a copy of the counter just before it stops. n0 owns it after the repair, and has never seen it.
#[test]
fn a_snapshot_does_not_bring_back_a_counter_that_its_successor_has_begun_and_deleted() {
    let mut stage = Stage::empty(4);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.place_key(&[0, 2]);
    stage.bring_up(&[0, 1, 2, 3]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[2, 3], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    fail_over(&mut stage, &[2, 3]);
    stage.run.pass(GOES_ON_MS);
    stage.count(2, 10);
    stop(&mut stage, &[3]);
    stage.call(2, Op::Del);
    stage.run.pass_quietly(30_000);
    stage.run.heal();
    stage.run.pass(GOES_ON_MS);
    stage.bring_up(&[3]);
    stage.never_for(GOES_ON_MS, "the counter is back", |it| it.has(2, b"10"));
}

#[test]
fn a_host_whose_side_fails_over_during_its_leave_brings_no_deleted_counter() {
    let mut stage = Stage::empty(4);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.place_key(&[2]);
    stage.bring_up(&[0, 1, 2, 3]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[2, 3], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.play(Fault::Leave, &[3]);
    stage.run.pass(SPREAD_MS);
    fail_over(&mut stage, &[2]);
    stage.count(2, 10);
    stage.until("n3 has a copy", |it| it.has(3, b"10"));
    stage.until("n3 has left", |it| !it.runs(3));
    stage.call(2, Op::Del);
    stage.within(60_000, "the tombstone has ended", |it| it.state(2).is_none());
    stage.run.heal();
    stage.play(Fault::Start, &[3]);
    stage.never_for(GOES_ON_MS, "the counter is back", |it| it.has(2, b"10"));
}

#[test]
fn a_host_that_meets_the_other_side_just_before_its_own_brings_no_deleted_counter() {
    let mut stage = Stage::empty(3);
    stage.run.shorten_absences();
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.bring_up(&[0, 1, 2]);
    stage.run.pass(GOES_ON_MS);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    fail_over(&mut stage, &[2]);
    stage.count(0, 3);
    stage.run.pass(SPREAD_MS);
    stop(&mut stage, &[1]);
    stage.call(0, Op::Del);
    stage.within(60_000, "the tombstone has ended", |it| it.state(0).is_none());
    stage.cut(&[1], &[0], Traffic::All);
    stage.mend(&[1], &[2]);
    stage.play(Fault::Start, &[1]);
    stage.until("n1 sees n2", |it| it.sees(1, 2).is_some());
    stage.run.pass(200);
    stage.run.heal();
    stage.never_for(GOES_ON_MS, "the counter is back", |it| it.has(2, b"3"));
}
