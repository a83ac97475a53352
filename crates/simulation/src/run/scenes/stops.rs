//! All hosts stop at about the same time, and some are back while others still leave.

use kv_store::segment::position::WakeState;

use super::stage::{Stage, Traffic};
use super::*;

impl Stage {
    /// A host that stays for a successor takes 25 s.
    #[track_caller]
    fn assert_leaves_in_time(&mut self, place: HostIndex) {
        self.within(2 * self.run.world.config.leave_timeout_ms, "the leave has ended", |it| !it.runs(place));
    }
}

/// n0 would wait for the new n2, n2 for the snapshot of n1, and n1 for the newer snapshot of n0.
#[test]
fn a_leaving_host_does_not_stay_while_a_restarted_one_waits_for_its_snapshot() {
    let mut stage = Stage::of(2);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.save(&[1]);
    stage.play(Fault::KillHost, &[1]);
    stage.until("n0 is alone", |it| it.sees(0, 1).is_none());
    stage.cut(&[2], &[0], Traffic::Tcp);
    stage.play(Fault::Start, &[2]);
    stage.until("n0 sees n2", |it| it.sees(0, 2).is_some());
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.play(Fault::Leave, &[0]);
    stage.until("n2 sees n0 leave", |it| it.sees(2, 0) == Some(Phase::Leaving));
    stage.play(Fault::Start, &[1]);
    stage.until("n2 sees n1", |it| it.sees(2, 1).is_some());
    stage.run.heal();
    stage.assert_leaves_in_time(0);
    assert_eq!(stage.wake(1), WakeState::Waiting);
}

/// n0 would stay until n2 is a voter, and n2 cannot become one while the slots of n0 are frozen.
#[test]
fn a_host_that_has_closed_with_its_slots_does_not_stay_for_a_new_one() {
    let mut stage = Stage::of(2);
    // n0 closes slowly, because it gets no acknowledgement of this write.
    stage.cut(&[0], &[1], Traffic::Tcp);
    stage.count(0, 1);
    stage.play(Fault::Leave, &[0, 1]);
    stage.until("n0 has closed", |it| it.table(0).owner(it.slot()) == Owner::Frozen);
    stage.play(Fault::Start, &[2]);
    stage.until("n0 sees n2", |it| it.sees(0, 2).is_some());
    stage.assert_leaves_in_time(0);
}

/// Needs a stop that waits for earlier handovers. A leaving host becomes no replica, so only the snapshot of n1 would
/// have the value, and the next start need not wait for n1.
#[test]
fn a_joint_stop_just_after_a_leave_keeps_the_replicas_of_large_values() {
    let mut stage = Stage::of(4);
    stage.set(0, LARGE);
    stage.until("n1 has the value", |it| it.has(1, LARGE));
    stage.until("n2 has a placeholder", |it| it.has_placeholder(2));
    // The claim of n1 waits for the answer of n3.
    stage.run.world.network.lock().slow(3, 1, (100, 100));
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 has released the slot", |it| !it.holds(0));
    assert!(!stage.holds(1));
    assert!(stage.has_placeholder(2));
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.play(Fault::Leave, &[1, 2, 3]);
    stage.until("all hosts have left", |it| it.run.running().count() == 0);
    stage.play(Fault::Start, &[1, 2, 3]);
    let snapshots = (1..4).filter(|place| stage.has(*place, LARGE)).count();
    assert!(snapshots >= 2, "only {snapshots} of the snapshots have the value");
}

/// n0 and n1 stay for n2, which cannot pull yet, and so is no replica either.
#[test]
fn a_large_value_gets_a_second_copy_while_all_members_leave() {
    let mut stage = Stage::of(2);
    stage.cut(&[2], &[0, 1], Traffic::Tcp);
    stage.play(Fault::Start, &[2]);
    stage.until("both see n2", |it| it.sees(0, 2).is_some() && it.sees(1, 2).is_some());
    stage.play(Fault::Leave, &[0, 1]);
    stage.until("n0 sees n1 leave", |it| it.sees(0, 1) == Some(Phase::Leaving));
    stage.set(0, LARGE);
    stage.within(100, "n1 has the value", |it| it.has(1, LARGE));
    stage.never_for(1_000, "n1 has dropped it", |it| it.runs(1) && !it.has(1, LARGE));
}

/// The slots of the killed n1 have no owner, so its pull does not bring their keys.
#[test]
fn the_last_member_stays_for_a_host_that_has_just_dropped_its_snapshot() {
    let mut stage = Stage::empty(2);
    stage.place_key(&[1, 0]);
    stage.bring_up(&[0, 1]);
    stage.count(1, 5);
    stage.save(&[1]);
    stage.play(Fault::KillHost, &[1]);
    stage.play(Fault::Start, &[1]);
    stage.until("n0 sees n1 wait", |it| it.sees(0, 1) == Some(Phase::Joining));
    stage.run.play(Fault::Cut { lines: vec![(1, 0)], data: false, gossip: true });
    stage.until("n1 has dropped its copies", |it| it.wake(1) == WakeState::Dropped);
    stage.run.snapshot_every_ms = Some(u64::MAX);
    stage.play(Fault::Leave, &[0]);
    stage.until("n0 leaves", |it| it.sees(0, 0) == Some(Phase::Leaving));
    stage.run.pass(50);
    stage.mend(&[0], &[1]);
    stage.until("n1 has taken over", |it| it.is_authority(1));
    assert!(stage.has(1, b"5"));
}
