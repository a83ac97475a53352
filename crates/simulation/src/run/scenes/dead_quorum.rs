//! The machines of a quorum die together, which is an exception to the invariants. These scenes show what still holds.

use kv_store::record::{KeyBuf, KeyState};

use super::stage::{GOES_ON_MS, SPREAD_MS, Stage, Traffic};
use super::*;

impl Stage {
    /// Every host has a snapshot in which the key is 1.
    fn with_snapshots(hosts: usize) -> Self {
        let mut stage = Self::of(hosts);
        stage.count(0, 1);
        stage.until_all_have("1");
        stage.save(&Vec::from_iter(0..hosts));
        stage
    }
}

#[test]
fn a_quorum_that_dies_loses_only_what_no_snapshot_and_no_survivor_has() {
    let mut stage = Stage::with_snapshots(3);
    stage.count(0, 10);
    stage.until_all_have("11");
    stage.run.play(Fault::StopHost { place: 2, until: u64::MAX });
    stage.count(0, 100);
    stage.until("n1 has the increment", |it| it.has(1, b"111"));
    stage.play(Fault::KillHost, &[0, 1]);
    stage.run.play(Fault::Break(0, 2));
    stage.until("the lease of n2 has ended", |it| !it.has_lease(2));
    stage.play(Fault::Start, &[0, 1]);
    stage.heal();
    stage.until_all_have("11");
}

/// No vote is on disk, so the quorum founds a first voter set again.
#[test]
fn a_quorum_that_resumes_behind_a_partition_becomes_one_cluster_with_the_survivor() {
    let mut stage = Stage::with_snapshots(3);
    stage.cut(&[2], &[0, 1], Traffic::All);
    stage.until("n2 has taken the slot over", |it| it.holds(2));
    stage.count(2, 10);
    stage.play(Fault::KillHost, &[0, 1]);
    stage.play(Fault::Start, &[0, 1]);
    stage.until("n0 serves again", |it| it.is_authority(0));
    assert!(!stage.has_lease(2));
    stage.count(0, 100);
    stage.run.heal();
    stage.until("all hosts serve", Stage::all_serve);
    stage.until_all_have("111");
}

/// The leave is that of another voter. It does not show that the old n2 has ended.
#[test]
fn an_operator_can_forget_a_dead_voter_whose_host_has_returned_and_left() {
    let mut stage = Stage::with_snapshots(4);
    stage.play(Fault::KillHost, &[0, 2, 3]);
    stage.until("n1 is alone", |it| it.view(1).members.len() == 1);
    stage.play(Fault::Start, &[2]);
    stage.until("n1 sees the new n2", |it| it.sees(1, 2).is_some());
    stage.play(Fault::Leave, &[2]);
    stage.until("n2 has left", |it| it.sees(1, 2).is_none());
    stage.play(Fault::Start, &[0, 3]);
    stage.never_for(GOES_ON_MS, "n1 goes on", |it| it.has_lease(1));
    assert!(stage.table(1).reason.get().contains("missing: n2"));
    stage.forget_missing(1);
    stage.heal();
    stage.until_all_have("1");
}

/// A takeover need not ask a client. Only a comparison then finds the count, and that needs an owner with the lease.
#[test]
fn the_survivor_soon_gets_a_count_that_only_a_client_has() {
    let mut stage = Stage::empty(4);
    stage.run.hosts[3].client = true;
    stage.bring_up(&[0, 1, 2, 3]);
    stage.count(0, 1);
    stage.until_all_have("1");
    stage.cut(&[0], &[2, 3], Traffic::Tcp);
    stage.count(0, 1);
    let count = KeyState { key: KeyBuf::new(stage.key()), state: stage.state(0).expect("the counter") };
    stage.play(Fault::KillHost, &[0, 1]);
    stage.run.pass(3 * GOES_ON_MS);
    stage.forget_missing(2);
    stage.until("n2 serves", |it| it.is_authority(2) && it.has_lease(3));
    stage.run.pass(SPREAD_MS);
    stage.store(3).apply_copy(&count, true);
    stage.within(GOES_ON_MS, "n2 has the count", |it| it.has(2, b"2"));
}
