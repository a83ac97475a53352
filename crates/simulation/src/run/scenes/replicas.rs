//! Above `copy_all_max`, an owner and a member disagree about the replicas of a slot.

use super::stage::{Stage, Traffic};
use super::*;

/// n0 takes n2 for its replica. n2 still sees n1, so it has not asked for the slot, and its batches lack the key.
#[test]
fn a_replica_that_has_not_asked_for_the_slot_confirms_no_lock() {
    let mut stage = Stage::empty(5);
    stage.run.world.config.copy_all_max = 2;
    stage.bring_up(&[0, 1, 2, 3, 4]);
    stage.run.play(Fault::Cut { lines: between(&[1], &[2, 3, 4]), data: false, gossip: true });
    stage.cut(&[0], &[1], Traffic::All);
    stage.until("n0 misses n1", |it| it.sees(0, 1).is_none());
    assert!(stage.is_authority(0));
    assert_eq!(stage.sees(2, 1), Some(Phase::Ready));
    assert!(!stage.lock(0, "alone"), "only the owner has the lock");

    stage.play(Fault::KillHost, &[1]);
    stage.until("n2 misses n1", |it| it.sees(2, 1).is_none());
    assert!(stage.lock(0, "copied"));
    assert!(stage.has(2, b"copied"));
    stage.heal();
}
