//! A host drops its copies and keeps an undelivered share. No pull brings the counter, because its slot has no owner.
//! The host must not conclude that the counter has ended.

use kv_store::segment::position::WakeState;

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

/// Needs a host that asks members which are not ready, too.
#[test]
fn a_restarted_host_keeps_its_increments_while_no_member_is_ready() {
    let mut stage = Stage::of(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.save(&[0]);
    stage.play(Fault::KillHost, &[0]);
    // n0 cannot catch up with n2, so it stays joining.
    stage.cut(&[2], &[0], Traffic::Tcp);
    stage.play(Fault::Start, &[0]);
    stage.count_degraded(0, 10);
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.run.pass(SPREAD_MS);
    stage.play(Fault::Leave, &[1, 2]);
    stage.until("n0 sees n1 leave", |it| it.sees(0, 1) == Some(Phase::Leaving));
    stage.until("n0 sees n2 leave", |it| it.sees(0, 2) == Some(Phase::Leaving));
    assert!(!(0..3).any(|place| stage.holds(place)), "the slot has an owner");
    stage.heal();
    stage.until_all_have("11");
}

/// Needs the same question after an isolation.
#[test]
fn an_isolated_host_keeps_its_increments_if_it_returns_before_a_takeover() {
    let mut stage = Stage::of(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[1], &[0, 2], Traffic::All);
    stage.until("n1 has taken the slot over", |it| it.holds(1));
    stage.run.pass(SPREAD_MS);
    stage.run.free_a_tombstone();
    stage.count_degraded(1, 10);
    stage.play(Fault::KillHost, &[0]);
    stage.run.heal();
    stage.until("n1 has dropped its copies", |it| it.has(1, b"10"));
    assert!(!stage.holds(2), "the slot has an owner");
    stage.heal();
    stage.until_all_have("11");
}

/// Needs a client that waits for a ready member. Alone, it has no host to ask.
#[test]
fn a_restarted_client_keeps_its_increments_while_it_sees_no_member() {
    let mut stage = Stage::empty(2);
    stage.run.hosts[2].client = true;
    stage.bring_up(&[0, 1, 2]);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.save(&[2]);
    stage.play(Fault::KillHost, &[2]);
    stage.play(Fault::Start, &[2]);
    stage.count_degraded(2, 10);
    stage.until("n2 has dropped its copies", |it| it.wake(2) == WakeState::Dropped);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.never_for(GOES_ON_MS, "n2 has ended its share", |it| !it.has(2, b"10"));
    assert_eq!(stage.sees(2, 0), None);
    stage.heal();
    stage.until_all_have("11");
}

/// Needs a host that ends no share if it had no member to ask.
#[test]
fn a_restarted_host_keeps_its_increments_if_it_must_go_on_alone() {
    let mut stage = Stage::of(3);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.save(&[0]);
    stage.play(Fault::KillHost, &[0]);
    stage.play(Fault::Start, &[0]);
    stage.count_degraded(0, 10);
    stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
    stage.play(Fault::KillHost, &[1, 2]);
    // The operator forgets the hosts with snapshots, and then the voters.
    for _ in 0..2 {
        stage.run.pass(GOES_ON_MS);
        stage.run.forget_a_lost_quorum();
    }
    stage.until("n0 owns the key", |it| it.is_authority(0));
    assert!(stage.has(0, b"11"));
}

/// Needs a host that takes no reply for a confirmation until it has rejoined, and a snapshot with the unconfirmed amount.
#[test]
fn a_counter_that_began_in_the_last_second_loses_only_that_second_in_a_slow_return() {
    let mut stage = Stage::of(3);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.run.pass(SPREAD_MS);
    for degraded in [0, 10] {
        stage.cut(&[0], &[1, 2], Traffic::All);
        stage.count(0, 1);
        stage.run.pass(GOES_ON_MS);
        if degraded != 0 {
            stage.count(0, degraded);
        }
        stage.play(Fault::Leave, &[0]);
        stage.until("n0 has left", |it| !it.runs(0));
        stage.run.heal();
        stage.cut(&[2], &[0], Traffic::Tcp);
        stage.play(Fault::Start, &[0]);
        stage.until("n0 has dropped its copies", |it| it.wake(0) == WakeState::Dropped);
        stage.run.pass(1_500);
        stage.heal();
        assert_eq!(stage.store(0).segment().metrics().lost(Lost::Absent), 1);
        stage.run.pass(GOES_ON_MS);
    }
    stage.until_all_have("10");
}

/// Needs a host that does not take the lease of its failover for news of the cluster.
#[test]
fn a_counter_of_a_failover_survives_a_short_meeting_and_a_long_cut() {
    let mut stage = Stage::of(3);
    stage.run.pass(SPREAD_MS);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass(GOES_ON_MS);
    stage.count(2, 7);
    for place in [0, 2] {
        let missing = stage.node(place).membership.lock().missing();
        stage.node(place).forget(&missing).expect("missing voters");
    }
    stage.until("n2 goes on alone", |it| it.is_authority(2));
    stage.run.pass(GOES_ON_MS);
    stage.mend_gossip(&[2], &[0, 1]);
    stage.until("n2 has the others as voters", |it| it.view(2).voters.any(|voter| voter == "n0"));
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.run.pass_quietly(720_000);
    // A failover breaks the invariant of one owner.
    stage.run.heal();
    stage.until_all_have("7");
}

/// Needs an heir: both hosts have dropped their copies, and neither takes a slot without a quorum.
#[test]
fn a_leaving_host_gives_its_increments_to_a_neighbour_that_waits_for_a_quorum() {
    let (large, small) = (&[0, 1, 2], &[3, 4]);
    for is_known in [false, true] {
        let mut stage = Stage::of(5);
        if is_known {
            stage.count(0, 100);
        }
        stage.run.pass(GOES_ON_MS);
        stage.cut(small, large, Traffic::All);
        stage.run.pass(GOES_ON_MS);
        stage.count(3, 1);
        stage.run.free_a_tombstone();
        stage.mend(small, large);
        stage.until("both have dropped their copies", |it| small.iter().all(|at| it.wake(*at) == WakeState::Dropped));
        stage.cut(small, large, Traffic::All);
        stage.run.pass(GOES_ON_MS);
        stage.count(3, 10);
        stage.play(Fault::Leave, &[3]);
        stage.until("n3 has left", |it| !it.runs(3));
        stage.heal();
        stage.until_all_have(if is_known { "111" } else { "11" });
    }
}
