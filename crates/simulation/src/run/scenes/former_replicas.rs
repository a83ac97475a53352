//! A host is no replica any more, but its copy is still needed.

use super::stage::{Stage, Traffic};
use super::*;

/// Twice the time for which a former replica keeps its bytes in any case, in milliseconds.
const DROPPED_MS: u64 = 4_000;

/// n2 reaches every member, so only the answer of n1 shows that n0 could not send it the value.
#[test]
fn a_former_replica_drops_its_bytes_only_when_the_new_one_has_them() {
    let mut stage = Stage::of(5);
    stage.cut(&[1], &[0, 2, 3, 4], Traffic::All);
    stage.until("n0 misses n1", |it| it.sees(0, 1).is_none());
    stage.set(0, LARGE);
    stage.until("n2 has the value", |it| it.has(2, LARGE));
    stage.mend(&[1], &[2, 3, 4]);
    stage.mend_gossip(&[1], &[0]);
    stage.until("n1 is the replica again", |it| it.sees(0, 1) == Some(Phase::Ready));
    stage.never_for(DROPPED_MS, "n2 has dropped the bytes", |it| it.has_placeholder(2));
    assert!(!stage.has(1, LARGE));

    stage.heal();
    stage.until("n2 has dropped the bytes", |it| it.has_placeholder(2));
    assert!(stage.has(1, LARGE));
}

/// No member is ready, so the value has no replica. It would die with n0, while n1 still waits for n2.
#[test]
fn a_former_replica_keeps_its_bytes_while_it_leaves() {
    let mut stage = Stage::empty(2);
    stage.run.world.config.leave_timeout_ms = 3 * DROPPED_MS;
    stage.bring_up(&[0, 1]);
    stage.set(0, LARGE);
    stage.until("n1 has the value", |it| it.has(1, LARGE));
    stage.cut(&[2], &[0, 1], Traffic::Tcp);
    stage.play(Fault::Start, &[2]);
    stage.until("both see n2", |it| (0..2).all(|place| it.sees(place, 2).is_some()));
    stage.play(Fault::Leave, &[0, 1]);
    stage.never_for(DROPPED_MS, "n1 has dropped the bytes", |it| it.has_placeholder(1));
    assert!(stage.is_authority(0));
}

/// The owner may release the slot at any moment of the claim, and then counts on the claimant's copy.
#[test]
fn a_claimant_that_is_no_keeper_any_more_follows_the_slot_until_its_claim_ends() {
    let mut stage = Stage::empty(3);
    stage.run.world.config.copy_all_max = 1;
    stage.bring_up(&[0, 2]);
    stage.set(0, b"old");
    stage.until_all_have("old");
    // A claim of its own would end this one, but a host that gives slots away makes none.
    let want_claimed = |stage: &Stage, slots: &[u16]| {
        let process = stage.run.hosts[2].process.as_ref().expect("a running node");
        process.enter(|_| process.node.replicator.want_claimed(slots.iter().copied().collect()));
    };
    want_claimed(&stage, &[stage.slot()]);
    stage.bring_up(&[1]);
    stage.never_for(DROPPED_MS, "n2 has dropped its copy", |it| it.state(2).is_none());
    stage.set(0, b"new");
    stage.until_all_have("new");

    want_claimed(&stage, &[]);
    stage.until("n2 has dropped its copy", |it| it.state(2).is_none());
}
